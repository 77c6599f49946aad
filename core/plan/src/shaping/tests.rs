use super::*;

fn bucket(rate: u64) -> TokenBucket {
    TokenBucket::new(Limit { rate, burst: None }, 1500)
}

fn shaper(links: &[u32]) -> Shaper {
    Shaper { owner: "0123456789".into(), links: links.into(), transmit: Some(bucket(20_000_000)), ..Shaper::default() }
}

#[test]
fn every_packet_that_the_bucket_accepts_fits_into_the_queue() {
    for rate in [0, 8000, 1_000_000, 20_000_000, 10_000_000_000, u64::MAX] {
        for (burst, mtu) in [(None, 1500), (None, 65_535), (Some(1), 9000), (Some(u64::MAX), 1500)] {
            let bucket = TokenBucket::new(Limit { rate, burst }, mtu);
            assert!(bucket.burst > mtu + 18, "{bucket:?}");
            assert!(bucket.queue >= bucket.burst.min(68_000), "{bucket:?}");
            assert!(u64::from(bucket.burst) / bucket.rate < 274, "{bucket:?}");
        }
    }
}

#[test]
fn lower_rate_has_precedence_on_a_shared_link() {
    let rates = [8000, 10_000_000, 11_000_000, 1_000_000_000, u64::MAX];
    let priorities = rates.map(|rate| Hook::BOTH.map(|hook| bucket(rate).priority(hook))).concat();
    assert!(priorities.is_sorted_by(|a, b| a < b), "{priorities:?}");
    assert!(priorities[0] >= MIN_PRIORITY, "{priorities:?}");
}

#[test]
fn second_link_moves_the_limit_from_the_root_qdisc_to_a_device() {
    let limit = bucket(20_000_000);
    let device = "tltx-0123456789".to_owned();
    let links = BTreeMap::from([(2, Queues { root: Some(limit), ..Queues::default() })]);
    let mut observed = Observed { links, ..Observed::default() };
    assert_eq!(shaper(&[2]).delta(&observed), []);

    observed.links.insert(3, Queues::default());
    let redirect = |link| Change::AddRedirect {
        link,
        hook: Hook::Transmit,
        priority: limit.priority(Hook::Transmit),
        device: device.clone(),
    };
    let put = Change::PutDevice { name: device.clone(), bucket: limit };
    let expected = [put, redirect(2), Change::DeleteRoot(2), redirect(3)];
    assert_eq!(shaper(&[2, 3]).delta(&observed), expected);
    assert_eq!(device_owner(&device), Some("0123456789"));
}

#[test]
fn release_keeps_the_filters_of_others_and_deletes_the_device_last() {
    let filter = |target| Redirect { hook: Hook::Transmit, priority: MIN_PRIORITY, handle: target, target };
    let queues = |targets: &[u32], other_filters| Queues {
        redirects: targets.iter().copied().map(filter).collect(),
        other_filters,
        ..Queues::default()
    };
    let observed = Observed {
        links: BTreeMap::from([(2, queues(&[7], 0)), (3, queues(&[7, 8], 0)), (4, queues(&[0], 1))]),
        devices: BTreeMap::from([("tltx-0123456789".into(), Device { index: 7, up: true, ..Device::default() })]),
    };
    let expected = [
        Change::DeleteHooks(2),
        Change::DeleteRedirect(3, filter(7)),
        Change::DeleteRedirect(4, filter(0)),
        Change::DeleteDevice(7),
    ];
    assert_eq!(Shaper { released: vec![2, 3, 4], ..shaper(&[]) }.delta(&observed), expected);
}
