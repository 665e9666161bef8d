//! What must stay free of a node: `--eviction-hard`.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use crate::resources::quantity_value;

/// An amount, or a part of the whole.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Amount {
    Bytes(u64),
    Percent(f64),
}

impl Amount {
    pub fn of(self, whole: u64) -> u64 {
        match self {
            Amount::Bytes(bytes) => bytes,
            // The share of a size in bytes: its fraction of a byte does not matter.
            Amount::Percent(percent) => (whole as f64 * percent / 100.0) as u64,
        }
    }
}

/// What must stay free.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Thresholds {
    pub memory_available: Option<Amount>,
    pub disk_available: Option<Amount>,
    pub inodes_free: Option<Amount>,
    /// The threshold for containerd's disk, and for a disk that holds only the logs.
    pub image_disk_available: Option<Amount>,
    pub image_inodes_free: Option<Amount>,
    pub pid_available: Option<Amount>,
}

impl Thresholds {
    /// From `memory.available<100Mi` and the like. A file system of the containers' own does not
    /// exist here.
    pub fn parse(texts: &[String]) -> Result<Thresholds, String> {
        let mut thresholds = Thresholds::default();
        for text in texts.iter().filter(|text| !text.is_empty()) {
            let (signal, amount) = text
                .split_once('<')
                .ok_or_else(|| format!("{text:?} is not signal<amount"))?;
            let amount = parse_amount(amount)
                .ok_or_else(|| format!("{text:?} has no amount or percentage"))?;
            match signal {
                "memory.available" => thresholds.memory_available = Some(amount),
                "nodefs.available" => thresholds.disk_available = Some(amount),
                "nodefs.inodesFree" => thresholds.inodes_free = Some(amount),
                "imagefs.available" => thresholds.image_disk_available = Some(amount),
                "imagefs.inodesFree" => thresholds.image_inodes_free = Some(amount),
                "pid.available" => thresholds.pid_available = Some(amount),
                "containerfs.available" | "containerfs.inodesFree" => {}
                other => return Err(format!("{other:?} is not a known eviction signal")),
            }
        }
        Ok(thresholds)
    }
}

fn parse_amount(text: &str) -> Option<Amount> {
    // Upstream takes this as no threshold, like 0%; people write either to turn one off.
    if text == "100%" {
        return Some(Amount::Bytes(0));
    }
    if let Some(percent) = text.strip_suffix('%') {
        return percent
            .parse()
            .ok()
            .filter(|percent| (0.0..=100.0).contains(percent))
            .map(Amount::Percent);
    }
    text.parse::<keelson_formats::quantity::Quantity>().ok()?;
    u64::try_from(quantity_value(&Quantity(text.to_owned())))
        .ok()
        .map(Amount::Bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thresholds_are_amounts_or_parts() {
        let texts = [
            "memory.available<100Mi".to_owned(),
            "nodefs.available<10%".to_owned(),
        ];
        let thresholds = Thresholds::parse(&texts).expect("thresholds");
        assert_eq!(thresholds.memory_available, Some(Amount::Bytes(100 << 20)));
        assert_eq!(
            thresholds.disk_available.map(|amount| amount.of(1000)),
            Some(100)
        );
        let off = Thresholds::parse(&["nodefs.available<100%".to_owned()]).expect("thresholds");
        assert_eq!(off.disk_available.map(|amount| amount.of(1000)), Some(0));
        for wrong in [
            "memory.available",
            "memory.available<x",
            "luck<5%",
            "nodefs.available<200%",
        ] {
            assert!(Thresholds::parse(&[wrong.to_owned()]).is_err(), "{wrong}");
        }
    }
}
