use clap::Parser;
use keelson_formats::family::Family;
use keelson_terminal::Result;

use super::*;
use crate::cluster::families::PerFamily;

const FOUR: PerFamily<Family> = PerFamily::one(Family::V4);

fn routes(networks: &[&str]) -> Vec<Route> {
    networks
        .iter()
        .map(|text| Route {
            network: text.parse().expect("a network"),
            link: "eth0".into(),
        })
        .collect()
}

fn options(flags: &str) -> Options {
    #[derive(Parser)]
    struct Up {
        #[command(flatten)]
        ranges: Options,
    }
    Up::parse_from(["up"].into_iter().chain(flags.split_whitespace())).ranges
}

fn shown(ranges: &Ranges) -> String {
    format!(
        "{} {} {:?}",
        ranges.pods, ranges.services, ranges.node_mask_ipv6
    )
}

#[test]
fn the_usual_ranges_are_taken_if_they_are_free_and_else_free_ones() -> Result<()> {
    for (used, family, expected) in [
        (
            &["192.168.1.0/24", "10.97.0.0/16"][..],
            Family::V4,
            "10.244.0.0/16 10.96.0.0/16 None",
        ),
        (
            &["10.96.40.0/24"],
            Family::V4,
            "10.244.0.0/16 10.43.0.0/16 None",
        ),
        (
            &["10.0.0.0/8", "172.26.3.1/32"],
            Family::V4,
            "172.24.0.0/16 172.27.0.0/16 None",
        ),
        (
            &["fd00::/64"],
            Family::V6,
            "fd00:10:244::/48 fd00:10:96::/112 Some(64)",
        ),
        (
            &["fd00:10::/32"],
            Family::V6,
            "fd00:172:26::/48 fd00:172:27::/112 Some(64)",
        ),
    ] {
        let ranges = Options::default().choose(&routes(used), PerFamily::one(family), 1, false)?;
        assert_eq!(shown(&ranges), expected);
        ranges.refuse_overlap(&routes(used))?;
    }
    let error = Ranges::default()
        .refuse_overlap(&routes(&["10.244.3.1/32", "10.244.3.0/24"]))
        .expect_err("overlaps");
    assert!(
        error
            .to_string()
            .contains("10.244.0.0/16, overlaps this machine's network 10.244.3.0/24"),
        "{error}"
    );
    Ok(())
}

#[test]
fn one_flag_names_the_families_and_the_other_follows() -> Result<()> {
    for (flags, expected) in [
        (
            "--cluster-cidr fd00:1::/64,10.1.0.0/16",
            "fd00:1::/64,10.1.0.0/16 fd00:10:96::/112,10.96.0.0/16 Some(80)",
        ),
        (
            "--service-cidr fd00:2::/108",
            "fd00:10:244::/48 fd00:2::/108 Some(64)",
        ),
        (
            "--cluster-dns fd00:10:96::53",
            "fd00:10:244::/48 fd00:10:96::/112 Some(64)",
        ),
    ] {
        let ranges = options(flags).choose(&[], FOUR, 2, true)?;
        assert_eq!(shown(&ranges), expected);
        assert_eq!(ranges.api_address().family(), Family::V6);
        assert_eq!(
            serde_json::from_value::<Ranges>(serde_json::json!(ranges)).ok(),
            Some(ranges)
        );
    }
    Ok(())
}

#[test]
fn a_cluster_gains_a_family_and_changes_nothing_else() -> Result<()> {
    let own = options("--node-cidr-mask-size 25").choose(&[], FOUR, 1, false)?;
    let taken_up = |flags: &str, own: &Ranges| {
        let options = options(flags);
        let ranges = if options.add_a_family(own) {
            options.extend(own, &[], 1, false)?
        } else {
            *own
        };
        options
            .refuse_change(&ranges, own.dns_address())
            .map(|()| ranges)
    };
    let dual = taken_up("--cluster-cidr 10.244.0.0/16,fd00:1::/56", &own)?;
    assert_eq!(
        shown(&dual),
        "10.244.0.0/16,fd00:1::/56 10.96.0.0/16,fd00:10:96::/112 Some(64)"
    );
    assert_eq!(
        (dual.node_mask, dual.dns_address()),
        (25, own.dns_address())
    );
    assert_eq!(taken_up(&dual.as_flags().join(" "), &own)?, dual);
    assert_eq!(taken_up(&own.as_flags().join(" "), &dual)?, dual);
    for (flags, own) in [
        ("--cluster-cidr fd00:1::/56", own),
        ("--cluster-cidr fd00:1::/56,10.244.0.0/16", own),
        ("--cluster-cidr 10.1.0.0/16,fd00:1::/56", own),
        ("--cluster-cidr 10.244.0.0/16,fd00:2::/56", dual),
        ("--node-cidr-mask-size-ipv6 72", dual),
    ] {
        assert!(taken_up(flags, &own).is_err(), "{flags}");
    }
    Ok(())
}

#[test]
fn ranges_that_cannot_work_are_refused() {
    for text in [
        "10.0.0.1/16",
        "10.0.0.0/29",
        "0.0.0.0/0",
        "127.1.0.0/16",
        "10.0.0.0",
        "fe80::/64",
        "::ffff:0:0/96",
    ] {
        assert!(cidrs(text, POD_BITS).is_err(), "{text}");
    }
    assert!(service_cidrs("fd00::/56").is_err());
    for flags in [
        "--cluster-cidr 10.0.0.0/8 --service-cidr 10.1.0.0/16",
        "--cluster-cidr 10.1.0.0/24",
        "--cluster-cidr 10.1.0.0/25",
        "--service-cidr 172.29.0.0/20",
        "--cluster-dns 10.96.0.1",
        "--cluster-dns 10.1.0.10",
        "--cluster-cidr fd00:1::/56 --service-cidr 10.1.0.0/16",
        "--cluster-cidr 10.1.0.0/16,fd00:1::/56 --service-cidr 10.2.0.0/16,fd00:1::/112",
        "--cluster-cidr 10.1.0.0/16,fd00:1::/56 --cluster-dns fd00:10:96::a",
        "--cluster-cidr fd00:1::/40",
        "--cluster-cidr fd00:172:29::/56",
        "--node-cidr-mask-size-ipv6 64",
    ] {
        assert!(
            options(flags).choose(&[], FOUR, 2, true).is_err(),
            "{flags}"
        );
    }
}
