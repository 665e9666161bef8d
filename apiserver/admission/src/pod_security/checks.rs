//! The Pod Security Standards as a table: which checks a level has in which version.

use super::labels::{Level, Standard, Version};
use super::pod::{Pod, Violation};
use super::{baseline, restricted};

struct Check {
    level: Level,
    /// The minor version that brought it.
    since: i64,
    /// Since when the level `restricted` has a stricter check in its place.
    replaced: Option<i64>,
    spares: Spares,
    run: fn(&Pod<'_>, Version) -> Option<Violation>,
}

#[derive(Clone, Copy)]
enum Spares {
    Nobody,
    /// Since 1.25: they cannot set the field.
    Windows,
    /// Since 1.35: their root is nobody on the node.
    UserNamespaces,
}

const fn check(level: Level, since: i64, run: fn(&Pod<'_>, Version) -> Option<Violation>) -> Check {
    Check {
        level,
        since,
        replaced: None,
        spares: Spares::Nobody,
        run,
    }
}

/// All checks, in the order in which upstream reports violations.
const CHECKS: [Check; 19] = {
    use Level::{Baseline, Restricted};
    use Spares::{UserNamespaces, Windows};
    [
        check(Baseline, 0, baseline::app_armor),
        Check {
            replaced: Some(22),
            ..check(Baseline, 0, baseline::capabilities)
        },
        check(Baseline, 0, baseline::host_namespaces),
        Check {
            replaced: Some(0),
            ..check(Baseline, 0, baseline::host_paths)
        },
        check(Baseline, 0, baseline::host_ports),
        check(Baseline, 34, baseline::probed_hosts),
        check(Baseline, 0, baseline::privileged),
        Check {
            replaced: Some(35),
            spares: UserNamespaces,
            ..check(Baseline, 0, baseline::proc_mount)
        },
        check(Baseline, 0, baseline::se_linux),
        Check {
            replaced: Some(19),
            ..check(Baseline, 0, baseline::seccomp)
        },
        check(Baseline, 0, baseline::sysctls),
        check(Baseline, 0, baseline::host_process),
        Check {
            spares: Windows,
            ..check(Restricted, 8, restricted::privilege_escalation)
        },
        Check {
            spares: Windows,
            ..check(Restricted, 22, restricted::capabilities)
        },
        check(Restricted, 35, baseline::proc_mount),
        check(Restricted, 0, restricted::volumes),
        Check {
            spares: UserNamespaces,
            ..check(Restricted, 0, restricted::non_root)
        },
        Check {
            spares: UserNamespaces,
            ..check(Restricted, 23, restricted::root_user)
        },
        Check {
            spares: Windows,
            ..check(Restricted, 19, restricted::seccomp)
        },
    ]
};

impl Check {
    fn applies(&self, Standard { level, version }: Standard, pod: &Pod<'_>) -> bool {
        let is_replaced = level == Level::Restricted
            && self.replaced.is_some_and(|minor| version.is_since(minor));
        let is_spared = match self.spares {
            Spares::Nobody => false,
            Spares::Windows => version.is_since(25) && pod.is_windows(),
            Spares::UserNamespaces => version.is_since(35) && pod.has_user_namespace(),
        };
        self.level <= level && version.is_since(self.since) && !is_replaced && !is_spared
    }
}

pub fn violations(standard: Standard, pod: &Pod<'_>) -> Vec<Violation> {
    let checks = CHECKS.iter().filter(|check| check.applies(standard, pod));
    checks
        .filter_map(|check| (check.run)(pod, standard.version))
        .collect()
}
