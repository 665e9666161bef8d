use serde_json::{Value, json};

use super::*;

fn cpus(text: &str) -> CpuSet {
    list::parse(text).expect("a list")
}

/// Returns two sockets of three cores. The CPUs n and n + 6 are the threads of one core.
fn machine() -> Topology {
    let sockets = [cpus("0-2,6-8"), cpus("3-5,9-11")].into();
    Topology {
        cpus: cpus("0-11"),
        levels: vec![
            sockets,
            (0..6).map(|core| [core, core + 6].into()).collect(),
        ],
    }
}

#[test]
fn lists_are_read_as_the_kernel_writes_them() {
    assert_eq!(list::text(&cpus("4,0-2\n")), "0,1,2,4");
    for text in ["2-1", "a", "-1", "0,,1", "0-4000000000"] {
        assert!(list::parse(text).is_err(), "{text}");
    }
    let here = Topology::read().expect("this machine's topology");
    assert_eq!(here.take(&here.cpus, 1).map(|taken| taken.len()), Ok(1));
}

#[test]
fn whole_sockets_and_cores_go_first_and_the_rest_fills_gaps() {
    for (free, count, expected) in [
        ("0-11", 1, "0"),
        ("0-11", 2, "0,6"),
        ("1-11", 1, "6"),
        ("1-11", 3, "1,6,7"),
        ("1-11", 6, "3-5,9-11"),
        ("0-10", 2, "3,9"),
        ("1-5", 5, "1-5"),
    ] {
        assert_eq!(
            machine().take(&cpus(free), count),
            Ok(cpus(expected)),
            "{count} of {free}"
        );
    }
    assert!(machine().take(&cpus("1"), 2).is_err());
}

#[test]
fn later_containers_reuse_the_cpus_of_init_containers_but_not_of_sidecars() {
    let with = |name: &str, cpu: &str| json!({"name": name, "resources": {"limits": {"cpu": cpu}}});
    let assigned = |spec: &Value| {
        let pod = serde_json::from_value(json!({"spec": spec})).expect("a pod");
        json!(policy::assign(&pod, &machine(), cpus("1-11")).expect("enough CPUs"))
    };
    let mut spec = json!({
        "initContainers": [with("init", "2"), with("sidecar", "1")],
        "containers": [with("main", "2000m"), with("fraction", "1500m")],
    });
    spec["initContainers"][1]["restartPolicy"] = "Always".into();
    assert_eq!(
        assigned(&spec),
        json!({"init": [1, 7], "sidecar": [1], "main": [6, 7]})
    );
    spec["resources"] = json!({"limits": {"cpu": "8"}});
    assert_eq!(assigned(&spec), json!({}));
}

#[test]
fn the_first_format_is_read_and_a_damaged_file_stops_nothing() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let manager = Manager {
        topology: machine(),
        reserved: cpus("0"),
        ..Manager::default()
    };
    for (stored, shared) in [(r#"{"uid":{"main":[1,7]}}"#, "0,2-6,8-11"), ("{", "0-11")] {
        std::fs::write(&file, stored).expect("written");
        assert_eq!(manager.shared(&load(file.path())), cpus(shared));
    }
}
