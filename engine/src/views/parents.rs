//! Describes the host interfaces that can serve as parents.

use model::LinkName;
use model::view::ParentView;
use plan::parent::Tenant;
use plan::{LinkInfo, ObservedKind, parent};

use crate::Error;
use crate::context::Context;

/// Lists the host interfaces that can serve as parents, sorted by name.
pub(crate) fn list_parents(cx: &Context) -> Result<Vec<ParentView>, Error> {
    let links = cx.kernel.host_links().map_err(Error::kernel("list", "host interfaces"))?;
    let addresses = cx.kernel.host_addresses(None).map_err(Error::kernel("list", "host interfaces"))?;
    let routes = cx.kernel.host_routes(None).map_err(Error::kernel("list", "host interfaces"))?;

    let mut views = Vec::new();
    for link in links.iter().filter(|link| is_candidate(link)) {
        let assigned = addresses.iter().filter(|observed| observed.link == link.index);
        let default = routes.iter().filter(|r| r.link == link.index && r.route.destination.prefix_len() == 0);
        let mut view = parent_view(cx, link, &links);
        view.subnets = assigned.map(|observed| observed.address.trunc()).filter(|p| !plan::is_link_local(p)).collect();
        view.subnets.dedup();
        view.gateways = default.filter_map(|r| r.route.via).collect();
        views.push(view);
    }

    views.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(views)
}

fn parent_view(cx: &Context, link: &LinkInfo, links: &[LinkInfo]) -> ParentView {
    let name = link.name.parse::<LinkName>().ok();
    let nic = parent::underlying_nic(link, links).name.parse();
    let hardware = nic.map(|nic| cx.kernel.hardware(&nic)).unwrap_or_default();

    let registry = cx.registry.lock();
    let mut tenants: Vec<Tenant> = registry
        .ready_networks()
        .filter(|n| n.parent.as_ref().is_some_and(|p| p.as_str() == link.name))
        .map(|n| Tenant { network: n.name.to_string(), driver: n.settings.driver })
        .collect();
    tenants.sort_by(|a, b| a.network.cmp(&b.network));

    let mut warnings = parent::caveats(link, &tenants, links, &hardware);
    if let Some(master) = links.iter().find(|l| Some(l.index) == link.master) {
        warnings.insert(
            0,
            format!("interface is a port of {}; hint: use {} as the parent instead", master.name, master.name),
        );
    }

    ParentView {
        name: link.name.clone(),
        kind: kind_name(&link.kind),
        provisioned: name.is_some_and(|n| registry.parents().contains_key(&n)),
        up: link.up,
        carrier: link.carrier,
        mtu: link.mtu,
        subnets: Vec::new(),
        gateways: Vec::new(),
        networks: tenants.into_iter().map(|tenant| tenant.network).collect(),
        warnings,
    }
}

/// Returns whether `link` is worth listing. The bridge ports of containers and virtual machines are not.
fn is_candidate(link: &LinkInfo) -> bool {
    let is_guest_port = link.is_virtual() && link.master.is_some();
    !is_guest_port
        && !link.is_ifb()
        && !plan::overlay_access::is_host_link(link)
        && !link.has_tag(plan::overlay::GATEWAY_TAG)
        && !matches!(link.kind, ObservedKind::Loopback | ObservedKind::Macvlan(_) | ObservedKind::Ipvlan(..))
}

fn kind_name(kind: &ObservedKind) -> String {
    match kind {
        ObservedKind::Physical => "physical".into(),
        ObservedKind::Loopback => "loopback".into(),
        ObservedKind::Macvlan(_) => "macvlan".into(),
        ObservedKind::Ipvlan(..) => "ipvlan".into(),
        ObservedKind::Vlan(tag) => format!("vlan {}", tag.id),
        ObservedKind::Dummy => "dummy".into(),
        ObservedKind::Bridge => "bridge".into(),
        ObservedKind::Vxlan(_) => "vxlan".into(),
        ObservedKind::Veth => "veth".into(),
        ObservedKind::Other(kind) => kind.clone(),
    }
}
