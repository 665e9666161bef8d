//! Names and zones. Both are kept in lower case and with a final dot, which is how CoreDNS compares
//! them.

use ipnet::IpNet;

pub const ROOT: &str = ".";
const MAX_NAME_BYTES: usize = 253;
const MAX_LABEL_BYTES: usize = 63;
/// The zones that one line may name.
const MAX_ZONES: usize = 256;

pub fn with_final_dot(text: &str) -> String {
    format!(
        "{}.",
        text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase()
    )
}

pub fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)
}

pub fn is_valid(name: &str) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name);
    name.len() <= MAX_NAME_BYTES
        && name.bytes().all(is_name_byte)
        && name
            .split('.')
            .all(|label| (1..=MAX_LABEL_BYTES).contains(&label.len()))
}

pub fn name(text: &str) -> Result<String, String> {
    if text.contains('*') {
        return Err("wildcards do not work here: use `rewrite name regex`".to_owned());
    }
    if is_valid(text) {
        Ok(with_final_dot(text))
    } else {
        Err(format!("{text:?} is not a DNS name"))
    }
}

/// Reads zones such as `example.org`, `dns://example.org:53`, or `10.0.0.0/8` for the reverse names
/// of a network.
pub fn zones(words: &[&str]) -> Result<Vec<String>, String> {
    let mut zones = Vec::new();
    for word in words
        .iter()
        .flat_map(|word| word.split(','))
        .filter(|word| !word.is_empty())
    {
        let word = word.strip_prefix("dns://").unwrap_or(word);
        let word = word.strip_suffix(":53").unwrap_or(word);
        match word.parse() {
            Ok(network) => zones.extend(reverse_zones(network)),
            Err(_) if word == ROOT => zones.push(ROOT.to_owned()),
            Err(_) if word.contains(':') => {
                return Err("only plain DNS on port 53 is served".to_owned());
            }
            Err(_) => zones.push(name(word)?),
        }
        if zones.len() > MAX_ZONES {
            return Err(format!("the line names more than {MAX_ZONES} zones"));
        }
    }
    Ok(zones)
}

/// A network whose prefix ends within a label takes one zone for each value of that label.
fn reverse_zones(network: IpNet) -> impl Iterator<Item = String> {
    let label_bits = if network.addr().is_ipv4() { 8 } else { 4 };
    let count = network.prefix_len().div_ceil(label_bits);
    network
        .subnets(count * label_bits)
        .into_iter()
        .flatten()
        .map(move |subnet| {
            let (labels, suffix): (Vec<String>, _) = match subnet {
                IpNet::V4(subnet) => (
                    subnet
                        .network()
                        .octets()
                        .map(|octet| format!("{octet}."))
                        .into(),
                    "in-addr.arpa.",
                ),
                IpNet::V6(subnet) => {
                    let digits = format!("{:032x}", subnet.network().to_bits());
                    (
                        digits.chars().map(|digit| format!("{digit}.")).collect(),
                        "ip6.arpa.",
                    )
                }
            };
            labels
                .into_iter()
                .take(count.into())
                .rev()
                .collect::<String>()
                + suffix
        })
}

/// Returns the longest of the zones that contain the name.
pub fn closest<'a>(zones: &'a [String], name: &str) -> Option<&'a str> {
    let is_whole_labels = |before: &str| before.is_empty() || before.ends_with('.');
    let contains =
        |zone: &&str| *zone == ROOT || name.strip_suffix(*zone).is_some_and(is_whole_labels);
    zones
        .iter()
        .map(String::as_str)
        .filter(contains)
        .max_by_key(|zone| zone.len())
}
