//! Types the commands of `docs/getting-started/tutorial.md` on three machines and a computer beside
//! them, and compares their output with the page's.
//!
//! A block runs where its first line says, or else where the one before it ran. As a reader would,
//! the test writes its own virtual IP and join command. It has no internet, so pebble stands in for
//! Let's Encrypt, and Debian's programs are loaded under the images' names.

use std::os::unix::fs::symlink;
use std::path::Path;

use keelson_harness::{
    Fleet, Kubectl, Machine, Pebble, Result, Scenario, WIRE, eventually, nginx, postgres, program,
    run,
};
use serde_json::json;

use super::World;
use super::machines::on_machines;

/// Each leaves out one of the two long sections.
pub const SCENARIOS: [Scenario<World>; 2] = [
    Scenario::apart("tutorial", || {
        on_machines(MACHINES, |fleet, machines| {
            tutorial(fleet, machines, LOSING)
        })
    }),
    Scenario::apart("tutorial-with-backup", || {
        on_machines(MACHINES, |fleet, machines| {
            tutorial(fleet, machines, SWITCHING_OFF)
        })
    })
    .slow(),
];
const MACHINES: [&str; 3] = ["alpha", "beta", "gamma"];

const PAGE: &str = include_str!("../../../../docs/getting-started/tutorial.md");
/// The section that is followed once for each machine.
const SWITCHING_OFF: &str = "Switch off a machine";
const LOSING: &str = "Lose the machine, and get a database back";
const POSTGRES: &str = "postgres:17-alpine";
const VIRTUAL_IP: &str = "198.18.0.100";
const IMAGES: [&str; 2] = ["nginx:1.28-alpine", "nginx:1.29-alpine"];
/// Blocks with these commands only read. A reader is slower than the cluster; the test is not, so
/// it repeats them.
const READS: [&str; 7] = [
    "select * ",
    "kubectl get ",
    "kubectl logs ",
    " wget ",
    "curl ",
    "keelson trace ",
    "keelson status",
];

/// A block of commands, and the output that the page shows after it.
struct Step {
    commands: &'static str,
    shown: &'static str,
}

fn steps(section: &'static str) -> Result<Vec<Step>> {
    let mut steps: Vec<Step> = Vec::new();
    for block in section.split("```").skip(1).step_by(2) {
        match (block.split_once('\n'), steps.last_mut()) {
            (Some(("text", shown)), Some(step)) => step.shown = shown,
            (Some(("sh", commands)), _) => steps.push(Step {
                commands: commands.trim_end(),
                shown: "",
            }),
            _ => {
                return Err(format!(
                    "expected commands (sh) or their output (text), found: {block}"
                )
                .into());
            }
        }
    }
    Ok(steps)
}

#[derive(Clone, Copy)]
enum Terminal {
    Machine(usize),
    OwnComputer,
}

struct Reader<'a> {
    fleet: &'a Fleet,
    machines: &'a mut [Machine; 3],
    /// The working directory of all terminals, so a file needs no copying. It has `bin` and `hosts`
    /// too.
    home: &'a Path,
    pebble: &'a Pebble,
    terminals: Vec<Terminal>,
    /// The machine that is off.
    off: Option<usize>,
    /// What `keelson token create` has printed.
    join: String,
}

fn tutorial(fleet: &Fleet, machines: &mut [Machine; 3], left_out: &str) -> Result<()> {
    let home = tempfile::tempdir()?;
    prepare(home.path(), machines)?;
    let pebble = &fleet.on_the_wire(|| Pebble::start(WIRE, "shop.example", VIRTUAL_IP))?;
    let terminals = vec![Terminal::Machine(0)];
    let mut reader = Reader {
        fleet,
        machines,
        home: home.path(),
        pebble,
        terminals,
        off: None,
        join: String::new(),
    };
    assert!(
        PAGE.contains(&format!("\n## {SWITCHING_OFF}\n")),
        "the page switches no machine off"
    );
    for section in PAGE
        .split("\n## ")
        .filter(|section| !section.starts_with(left_out))
    {
        if section.starts_with(LOSING) {
            std::fs::write(
                home.path().join(POSTGRES),
                postgres()?.as_docker_saves_it(POSTGRES)?,
            )?;
            reader.load(0, &[POSTGRES])?;
        }
        if !section.starts_with(SWITCHING_OFF) {
            reader.follow(section)?;
            continue;
        }
        for number in 0..3 {
            reader.machines[number].power_cut()?;
            reader.off = Some(number);
            reader.follow(section)?;
        }
    }
    assert!(
        !machines
            .iter()
            .any(|machine| machine.cluster.configuration().exists()),
        "the tutorial does not clean up"
    );
    Ok(())
}

/// Installs the commands. The machines ask nobody for names, and mind no full disk.
fn prepare(home: &Path, machines: &[Machine]) -> Result<()> {
    std::fs::create_dir(home.join("bin"))?;
    symlink(program("keelson")?, home.join("bin/keelson"))?;
    std::fs::write(home.join("hosts"), "")?;
    let image = nginx("the image's own page")?;
    for name in IMAGES {
        std::fs::write(home.join(name), image.as_docker_saves_it(name)?)?;
    }
    for machine in machines {
        let resolver = machine.cluster.resolver();
        let settings = json!({ "nodeproxy": { "resolv-conf": resolver }, "nodeagent": {
            "resolv-conf": resolver, "eviction-hard": "nodefs.available<1Mi", "image-gc-high-threshold": 100 } });
        std::fs::write(resolver, "")?;
        std::fs::create_dir_all(machine.cluster.configuration())?;
        std::fs::write(
            machine.cluster.configuration().join("config.yaml"),
            settings.to_string(),
        )?;
    }
    Ok(())
}

/// Checks that the progress lines run from `[1/N]` to `[N/N]`.
fn assert_steps_are_counted(printed: &str) {
    let shown = Vec::from_iter(
        printed
            .lines()
            .filter_map(|line| Some(line.strip_prefix('[')?.split_once(']')?.0)),
    );
    let count = shown.len().max(1);
    assert_eq!(
        shown,
        Vec::from_iter((1..=count).map(|step| format!("{step}/{count}"))),
        "{printed}"
    );
}

impl Reader<'_> {
    fn follow(&mut self, section: &'static str) -> Result<()> {
        for step in steps(section)? {
            if let Some(location) = step
                .commands
                .lines()
                .next()
                .and_then(|line| line.strip_prefix("# On "))
            {
                self.go_to(location)?;
            }
            for terminal in self.terminals.clone() {
                let printed = if READS.iter().any(|read| step.commands.contains(read)) {
                    eventually("a command prints what the page shows", || {
                        self.type_and_compare(terminal, &step)
                    })?
                } else {
                    self.type_and_compare(terminal, &step)?
                };
                if let Some(join) = printed
                    .lines()
                    .find(|line| line.trim().starts_with("sudo keelson join "))
                {
                    join.clone_into(&mut self.join);
                }
                if let Terminal::Machine(number) = terminal
                    && (step.commands == "sudo keelson up"
                        || step.commands.contains("keelson join "))
                {
                    self.load(number, &IMAGES)?;
                }
                if step.commands.contains("keelson restore ") {
                    self.load(0, &[POSTGRES, IMAGES[1]])?;
                }
            }
        }
        Ok(())
    }

    fn load(&self, machine: usize, images: &[&str]) -> Result<()> {
        for name in images {
            self.machines[machine]
                .keelson("images", &["load", &self.home.join(name).to_string_lossy()])?;
        }
        Ok(())
    }

    fn go_to(&mut self, location: &str) -> Result<()> {
        self.terminals = match location {
            "your own computer" => vec![Terminal::OwnComputer],
            "the first machine" => vec![Terminal::Machine(0)],
            "the second and the third machine" => (1..3).map(Terminal::Machine).collect(),
            "each machine" => (0..3).map(Terminal::Machine).collect(),
            "the machine that was off" => {
                let number = self.off.take().ok_or("no machine is off")?;
                self.fleet.boot(&mut self.machines[number])?;
                vec![Terminal::Machine(number)]
            }
            _ => return Err(format!("the test does not know where {location:?} is").into()),
        };
        Ok(())
    }

    /// What makes a shell the reader's. On their own computer, it keeps its exported variables from
    /// block to block.
    fn prelude(&self, terminal: Terminal) -> Result<String> {
        let kubectl = Kubectl::programs()
            .into_iter()
            .next()
            .ok_or("KUBECTLS names no kubectl")?;
        let own = match terminal {
            Terminal::Machine(number) => format!(
                "export KEELSON_ROOT='{0}' KUBECONFIG='{0}/etc/keelson/admin.kubeconfig'",
                self.machines[number].cluster.root().display()
            ),
            Terminal::OwnComputer => {
                "[ ! -e exported ] || . ./exported; trap 'export -p >exported' EXIT".to_owned()
            }
        };
        // Each terminal is in a mount namespace of its own, so the real /etc/hosts stays as it is.
        Ok(format!(
            "cd '{}'\n\
             [ /etc/hosts -ef hosts ] || mount --bind hosts /etc/hosts\n\
             export HOME=$PWD PATH=$PWD/bin:$PATH no_proxy='*' NO_PROXY='*' CURL_CA_BUNDLE='{}'\n\
             sudo() {{ \"$@\"; }}\n\
             kubectl() {{ timeout 180 '{}' \"$@\"; }}\n\
             {own}\n",
            self.home.display(),
            self.pebble.root_certificate(),
            kubectl.display(),
        ))
    }

    /// Words with digits (ages, versions, addresses) may differ from the page. All others must be
    /// printed.
    fn type_and_compare(&self, terminal: Terminal, step: &Step) -> Result<String> {
        let lets_encrypt =
            "--from-literal=directory=https://acme-v02.api.letsencrypt.org/directory";
        let commands = (step.commands.replace("192.168.1.100", VIRTUAL_IP))
            .replace(
                "sudo keelson join 192.168.1.11:6445 --token ...",
                &self.join,
            )
            .replace(lets_encrypt, &self.pebble.configmap_flags());
        let script = self.prelude(terminal)? + &commands;
        let shell = || run("bash", &["-euo", "pipefail", "-c", &script], None);
        let output = match terminal {
            Terminal::Machine(number) => self.machines[number].within(shell)?,
            Terminal::OwnComputer => self.fleet.on_the_wire(shell)?,
        };
        if !output.succeeded() {
            return Err(format!(
                "{}\nfailed: {}{}",
                step.commands, output.stdout, output.stderr
            )
            .into());
        }
        if step.commands.contains("keelson join") {
            assert_steps_are_counted(&output.stdout);
        }
        let mut fixed_words = step
            .shown
            .split_whitespace()
            .filter(|word| !word.contains(|c: char| c.is_ascii_digit()));
        match fixed_words.find(|word| {
            output
                .stdout
                .split_whitespace()
                .all(|printed| printed != *word)
        }) {
            Some(word) => Err(format!(
                "{}\ndid not print {word:?}, but:\n{}",
                step.commands, output.stdout
            )
            .into()),
            None => Ok(output.stdout),
        }
    }
}
