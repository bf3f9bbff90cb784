//! The identity of a block device, which stays the same under each of its names.
//!
//! All functions take the device's directory in sysfs, and send no command to the device.

use std::path::Path;

/// Parts of a sysfs path behind which identifiers are not unique. USB bridges report their own number or a constant,
/// and the copies of a Hyper-V disk keep the original's.
const UNRELIABLE_BUSES: [&str; 2] = ["/usb", "/VMBUS"];
/// Parts of the sysfs path of a SAS, Fibre Channel or iSCSI disk. There, a serial number identifies a disk too.
const MULTIPATH_BUSES: [&str; 3] = ["/end_device-", "/rport-", "/session"];
/// Beginnings of the model names of virtual NVMe controllers, whose namespaces are separate virtual disks.
const VIRTUAL_CONTROLLERS: [&str; 5] =
    ["nvme_card", "MSFT NVMe Accelerator", "VMware Virtual NVMe", "ORCL-VBOX-NVME", "QEMU NVMe"];

fn attribute(device: &Path, name: &str) -> Option<String> {
    let bytes = std::fs::read(device.join(name)).ok()?;
    Some(String::from_utf8_lossy(&bytes).trim().to_owned()).filter(|text| !text.is_empty())
}

/// Equal for all paths to one disk or NVMe namespace. `None` if the device has no identity that can be trusted.
#[must_use]
pub fn identity(device: &Path) -> Option<String> {
    if let Some(file) = attribute(device, "loop/backing_file") {
        let offset = attribute(device, "loop/offset")?;
        return (!file.ends_with(" (deleted)")).then(|| format!("loop {offset} {file}"));
    }
    if let Some(namespace) = attribute(device, "nsid") {
        return Some(format!("{} {namespace}", nvme_subsystem(device)?));
    }
    let path = device.canonicalize().ok()?;
    let is_on = |buses: &[&str]| buses.iter().any(|bus| path.to_string_lossy().contains(*bus));
    let wwid = attribute(device, "device/wwid")?;
    let is_unique = match wwid.split_once('.')? {
        // The first digit of a WWN is its format.
        ("naa" | "eui", number) => number.bytes().skip(1).any(|digit| digit != b'0'),
        _ => is_on(&MULTIPATH_BUSES),
    };
    (is_unique && !is_on(&UNRELIABLE_BUSES)).then_some(wwid)
}

/// Equal for all namespaces of one NVMe device, which fail together. `None` for other and for virtual devices.
#[must_use]
pub fn nvme_subsystem(device: &Path) -> Option<String> {
    // Some models give all their devices one subsystem name.
    let (name, serial) = (attribute(device, "device/subsysnqn")?, attribute(device, "device/serial")?);
    let model = attribute(device, "device/model").unwrap_or_default();
    let is_virtual = VIRTUAL_CONTROLLERS.iter().any(|prefix| model.starts_with(*prefix));
    (!is_virtual).then(|| format!("{name} {model} {serial}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_trustworthy_identifier_is_an_identity() {
        let sysfs = tempfile::tempdir().unwrap();
        let device = |name: &str, attributes: &[(&str, &str)]| {
            let path = sysfs.path().join(name);
            for (name, value) in attributes {
                std::fs::create_dir_all(path.join(name).parent().unwrap()).unwrap();
                std::fs::write(path.join(name), format!("{value}\n")).unwrap();
            }
            path
        };
        let scsi = |name: &str, wwid: &str| identity(&device(name, &[("device/wwid", wwid)]));
        assert_eq!(scsi("host0/sda", "naa.5000c5001").unwrap(), scsi("host1/sdb", "naa.5000c5001").unwrap());
        assert!(scsi("end_device-0:1/sdc", "t10.ATA DISK Z1").is_some());
        assert_eq!(scsi("ata1/sdd", "t10.ATA QEMU HARDDISK QM00001"), None);
        assert_eq!(scsi("usb2/sde", "naa.5000c5001"), None);
        assert_eq!(scsi("host0/sdf", "naa.500000000"), None);
        assert_eq!(scsi("host0/sdg", ""), None);

        let nvme = |name: &str, nsid: &str, model: &str, serial: &str| {
            let subsystem = ("device/subsysnqn", "nqn");
            device(name, &[("nsid", nsid), subsystem, ("device/model", model), ("device/serial", serial)])
        };
        let (first, second) = (nvme("nvme0n1", "1", "SSD", "A"), nvme("nvme0n2", "2", "SSD", "A"));
        assert_ne!(identity(&first), identity(&second));
        assert_eq!(identity(&first).unwrap(), identity(&nvme("nvme1n1", "1", "SSD", "A")).unwrap());
        assert_eq!(nvme_subsystem(&first).unwrap(), nvme_subsystem(&second).unwrap());
        assert_ne!(nvme_subsystem(&first), nvme_subsystem(&nvme("nvme2n1", "1", "SSD", "B")));
        assert_eq!(nvme_subsystem(&nvme("nvme3n1", "1", "nvme_card-pd", "nvme_card-pd")), None);
    }
}
