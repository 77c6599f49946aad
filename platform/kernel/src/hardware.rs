//! Reads NIC details from sysfs.

use std::fs;
use std::path::Path;
use std::sync::OnceLock;

use model::LinkName;
use plan::Hardware;

fn read_trimmed(path: impl AsRef<Path>) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    let text = text.trim();
    (!text.is_empty()).then(|| text.to_owned())
}

/// Reads a link's details from /sys/class/net, which shows the namespace that mounted sysfs (the host's).
pub(crate) fn inspect(name: &LinkName) -> Hardware {
    let link = Path::new("/sys/class/net").join(name.as_str());
    let driver = fs::read_link(link.join("device/driver")).ok();
    Hardware {
        wireless: link.join("wireless").exists() || link.join("phy80211").exists(),
        driver: driver.and_then(|path| Some(path.file_name()?.to_str()?.to_owned())),
        machine: machine(),
    }
}

/// Returns the machine's DMI vendor and model, cached after the first call.
pub fn machine() -> Option<String> {
    static MACHINE: OnceLock<Option<String>> = OnceLock::new();
    MACHINE.get_or_init(read_machine).clone()
}

fn read_machine() -> Option<String> {
    let dmi = ["sys_vendor", "product_name"].map(|key| read_trimmed(Path::new("/sys/class/dmi/id").join(key)));
    let model = dmi.into_iter().flatten().collect::<Vec<_>>().join(" ");
    (!model.is_empty()).then_some(model)
}
