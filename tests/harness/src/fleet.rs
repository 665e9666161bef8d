//! Several machines on one wire, as far as network, host name, control groups and files go. The
//! wire leads nowhere else.
//!
//! A machine is a set of namespaces with a `/run` and control groups of its own, and a directory.
//! What runs on it runs in there: [`Machine::within`] does a test's work on it, with all that it
//! starts.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};

use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{Background, Cluster, Result, catching, eventually, run, scratch_directory};

/// The address of the wire's own end, where a test's servers listen. It is from the block for tests
/// between networks (RFC 2544).
pub const WIRE: &str = "198.18.0.1";
pub const WIRE_MAC: &str = "02:00:00:00:00:01";

/// Makes a machine of a new set of namespaces: `$0` is its name, `$1` that of its control groups.
const BOOT: &str = concat!(
    "set -e; hostname \"$0\"; ip link set lo up; mount -t tmpfs none /run\n",
    include_str!("../../own-cgroups.sh"),
    "echo ready; exec sleep infinity"
);

/// The namespaces, kept by a process that does nothing.
struct Namespaces {
    holder: Background,
    group: String,
    /// As /proc names the namespace. The open file keeps another one from getting that name.
    network: PathBuf,
    _network: File,
}

impl Namespaces {
    fn new(name: &str) -> Result<Namespaces> {
        // Scenarios that run side by side give their machines the same names.
        static MADE: AtomicUsize = AtomicUsize::new(0);
        let group = format!(
            "keelson-e2e-{}-{}-{name}",
            std::process::id(),
            MADE.fetch_add(1, Ordering::Relaxed)
        );
        let words = [
            "--net",
            "--uts",
            "--mount",
            "--propagation",
            "private",
            "sh",
            "-c",
            BOOT,
            name,
            &group,
        ];
        let holder = Background::start("unshare", &words)?;
        holder.until("ready")?;
        let link = format!("/proc/{}/ns/net", holder.pid());
        Ok(Namespaces {
            network: std::fs::read_link(&link)?,
            _network: File::open(link)?,
            holder,
            group,
        })
    }

    fn namespace(&self, kind: &str) -> PathBuf {
        PathBuf::from(format!("/proc/{}/ns/{kind}", self.holder.pid()))
    }

    fn within<Seen: Send>(&self, work: impl FnOnce() -> Result<Seen> + Send) -> Result<Seen> {
        let whole = || {
            // A thread that shares its working directory with others may not go where other mounts
            // are.
            unshare(CloneFlags::CLONE_FS)?;
            for kind in ["net", "uts", "mnt"] {
                setns(File::open(self.namespace(kind))?, CloneFlags::empty())?;
            }
            work()
        };
        std::thread::scope(|scope| {
            scope
                .spawn(|| catching(whole))
                .join()
                .expect("a caught panic ends no thread")
        })
    }

    /// Ends everything in here at once, containers too.
    fn end(&self) -> Result<()> {
        let group = format!("/{}/", self.group);
        eventually("all processes of a machine have ended", || {
            let mut left = 0;
            for entry in std::fs::read_dir("/proc")?.flatten() {
                let Some(pid) = entry
                    .file_name()
                    .to_str()
                    .and_then(|name| name.parse::<i32>().ok())
                else {
                    continue;
                };
                let is_here = std::fs::read_link(entry.path().join("ns/net"))
                    .is_ok_and(|own| own == self.network)
                    || std::fs::read_to_string(entry.path().join("cgroup"))
                        .is_ok_and(|groups| groups.contains(&group));
                // A thread that does a test's work in here belongs to the test.
                if is_here && pid != i32::try_from(std::process::id())? {
                    left += 1;
                    let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
                }
            }
            // With cgroup v1, a pod that was paused at that moment dies only when it thaws.
            let thaw = |group: &Path| drop(std::fs::write(group.join("freezer.state"), "THAWED"));
            visit_groups(&Path::new("/sys/fs/cgroup/freezer").join(&self.group), thaw);
            if left == 0 {
                Ok(())
            } else {
                Err(format!("{left} run").into())
            }
        })
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            eprintln!("{}: {error}", self.group);
        }
        remove_groups(&Path::new("/sys/fs/cgroup").join(&self.group));
        for hierarchy in std::fs::read_dir("/sys/fs/cgroup")
            .into_iter()
            .flatten()
            .flatten()
        {
            remove_groups(&hierarchy.path().join(&self.group));
        }
    }
}

fn remove_groups(top: &Path) {
    visit_groups(top, |group| drop(std::fs::remove_dir(group)));
}

/// Acts on a cgroup, after those below it.
fn visit_groups(group: &Path, action: fn(&Path)) {
    for entry in std::fs::read_dir(group)
        .into_iter()
        .flatten()
        .flatten()
        .filter(|entry| entry.path().is_dir())
    {
        visit_groups(&entry.path(), action);
    }
    action(group);
}

pub fn ip(words: &str) -> Result<()> {
    let output = run("ip", &words.split_whitespace().collect::<Vec<_>>(), None)?;
    if output.succeeded() {
        Ok(())
    } else {
        Err(format!("ip {words}: {}", output.stderr).into())
    }
}

pub struct Fleet {
    wire: Namespaces,
    machines: AtomicU8,
}

impl Fleet {
    pub fn new() -> Result<Fleet> {
        let wire = Namespaces::new("wire")?;
        wire.within(|| {
            ip(&format!("link add wire address {WIRE_MAC} type bridge"))?;
            ip(&format!("addr add {WIRE}/24 dev wire"))?;
            ip("link set wire up")
        })?;
        Ok(Fleet {
            wire,
            machines: AtomicU8::new(0),
        })
    }

    /// For a server that all machines reach at [`WIRE`].
    pub fn on_the_wire<Seen: Send>(
        &self,
        work: impl FnOnce() -> Result<Seen> + Send,
    ) -> Result<Seen> {
        self.wire.within(work)
    }

    /// One more machine, with nothing on it.
    pub fn machine(&self, name: &str) -> Result<Machine> {
        let number = self.machines.fetch_add(1, Ordering::Relaxed) + 2;
        let directory = scratch_directory()?;
        let cluster = Cluster::at(directory.path())?;
        let address = format!("198.18.0.{number}");
        let namespaces = Some(self.plug(name, &address)?);
        Ok(Machine {
            name: name.to_owned(),
            address,
            cluster,
            namespaces,
            _directory: directory,
        })
    }

    fn plug(&self, name: &str, address: &str) -> Result<Namespaces> {
        let namespaces = Namespaces::new(name)?;
        let pid = namespaces.holder.pid();
        self.wire.within(|| {
            // The kernel may not have got round to that of the machine's last life.
            let _ = ip(&format!("link delete to-{name}"));
            ip(&format!(
                "link add to-{name} type veth peer name eth0 netns {pid}"
            ))?;
            ip(&format!("link set to-{name} master wire up"))
        })?;
        namespaces.within(|| {
            ip(&format!("addr add {address}/24 dev eth0"))?;
            ip("link set eth0 up")?;
            ip(&format!("route add default via {WIRE}"))
        })?;
        Ok(namespaces)
    }

    /// Moves a machine from the wire to the bridge `lan` of a router, which has the first address
    /// of the subnet.
    pub fn put_behind(&self, router: &Machine, machine: &Machine, address: &str) -> Result<()> {
        let (pid, name) = (
            router
                .namespaces
                .as_ref()
                .ok_or("the router is off")?
                .holder
                .pid(),
            &machine.name,
        );
        self.wire
            .within(|| ip(&format!("link set to-{name} netns {pid}")))?;
        router.shell(&format!("ip link set to-{name} master lan up"))?;
        let (subnet, _) = address.rsplit_once('.').ok_or("an IPv4 address")?;
        machine
            .shell(&format!(
                "ip -4 addr flush eth0; ip addr add {address}/24 dev eth0; ip route add default via {subnet}.1"
            ))
            .map(drop)
    }

    /// The machine starts again after a [power cut](Machine::power_cut), with the files that it
    /// had.
    pub fn boot(&self, machine: &mut Machine) -> Result<()> {
        machine.namespaces = Some(self.plug(&machine.name, &machine.address)?);
        Ok(())
    }
}

/// Nothing of it is left when it is dropped.
pub struct Machine {
    pub name: String,
    pub address: String,
    pub cluster: Cluster,
    /// None: it is off.
    namespaces: Option<Namespaces>,
    _directory: tempfile::TempDir,
}

impl Machine {
    pub fn within<Seen: Send>(&self, work: impl FnOnce() -> Result<Seen> + Send) -> Result<Seen> {
        self.namespaces
            .as_ref()
            .ok_or("the machine is off")?
            .within(work)
    }

    /// Runs a keelson subcommand on the machine and demands success; returns what it printed.
    pub fn keelson(&self, action: &str, arguments: &[&str]) -> Result<String> {
        let arguments: Vec<String> = arguments.iter().map(|&word| word.to_owned()).collect();
        self.within(|| Ok(self.cluster.keelson(action, &arguments)?.stdout))
    }

    /// Runs a line of shell on the machine and demands success.
    pub fn shell(&self, line: &str) -> Result<String> {
        let output = self.within(|| run("sh", &["-ec", line], None))?;
        if output.succeeded() {
            Ok(output.stdout)
        } else {
            Err(format!("{line}: {}{}", output.stdout, output.stderr).into())
        }
    }

    /// Runs `work` while nothing changes the disk that is mounted at the machine's root.
    pub fn while_frozen(&self, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let root = self.cluster.root().display();
        self.shell(&format!("fsfreeze --freeze {root}"))?;
        let outcome = work();
        self.shell(&format!("fsfreeze --unfreeze {root}"))
            .and(outcome)
    }

    /// With words that are separated by blanks, as the admin of this server.
    pub fn kubectl(&self, words: &str) -> Result<String> {
        self.within(|| self.cluster.kubectl()?.run(words))
    }

    /// The line of shell for `keelson up ...` or `keelson join ...`. The machine asks nobody for
    /// names, and minds no full disk.
    pub fn starting(&self, words: &str) -> Result<String> {
        let (keelson, root, resolver) = (
            super::program("keelson")?,
            self.cluster.root().display(),
            self.cluster.resolver(),
        );
        let [eviction, images] = super::MINDS_NO_FULL_DISK;
        Ok(format!(
            "'{}' {words} --root={root} --flag=nodeagent=--resolv-conf={1} --flag=nodeproxy=--resolv-conf={1} \
             '--flag={eviction}' --flag={images}",
            keelson.display(),
            resolver.display()
        ))
    }

    pub fn start(&self, words: &str) -> Result<String> {
        self.shell(&self.starting(words)?)
    }

    pub fn up(&self) -> Result<String> {
        self.start("up")
    }

    /// The command that this server prints for the next machine, from `join` on.
    pub fn invitation(&self, role: &str) -> Result<String> {
        let printed = self.keelson("token", &["create", "--role", role])?;
        let command = printed
            .lines()
            .find_map(|line| line.trim().strip_prefix("sudo keelson "));
        Ok(command.ok_or("the command is printed")?.to_owned())
    }

    pub fn join(&self, through: &Machine, role: &str) -> Result<String> {
        self.start(&through.invitation(role)?)
    }

    /// Joins as a witness, and returns when it votes. After a power cut, start
    /// it with `keelson("up", &[])`: [`Self::up`] gives flags to components that a witness lacks.
    pub fn join_as_witness(&self, through: &Machine) -> Result<String> {
        let (keelson, words) = (super::program("keelson")?, through.invitation("witness")?);
        self.shell(&format!(
            "'{}' {words} --root={}",
            keelson.display(),
            self.cluster.root().display()
        ))
    }

    /// Sends a signal to the supervised processes whose names begin so.
    pub fn signal(&self, beginning: &str, signal: Signal) -> Result<()> {
        for process in self
            .cluster
            .processes()?
            .iter()
            .filter(|process| process.starts_with(beginning))
        {
            // 0 is written down for one that is just being started.
            if let pid @ 1.. = self.cluster.pid_of(process)? {
                kill(Pid::from_raw(pid), signal)?;
            }
        }
        Ok(())
    }

    /// Stops processes until [`Self::resume`], and with them the supervisor, which would replace
    /// them.
    pub fn suspend(&self, beginning: &str) -> Result<()> {
        ["supervisor", beginning]
            .iter()
            .try_for_each(|name| self.signal(name, Signal::SIGSTOP))
    }

    pub fn resume(&self) -> Result<()> {
        self.signal("", Signal::SIGCONT)
    }

    /// As a DHCP server would do it.
    pub fn move_to(&mut self, address: &str) -> Result<()> {
        address.clone_into(&mut self.address);
        self.shell(&format!(
            "ip -4 addr flush eth0; ip addr add {address}/24 dev eth0; ip route add default via {WIRE}"
        ))
        .map(drop)
    }

    /// Kills all that runs on it, for work that still borrows the machine. A [power
    /// cut](Machine::power_cut) has to follow.
    pub fn halt(&self) -> Result<()> {
        self.namespaces.as_ref().ok_or("the machine is off")?.end()
    }

    /// Its files stay, but for those that no start of a machine outlives.
    pub fn power_cut(&mut self) -> Result<()> {
        self.namespaces = None;
        let runtime = self.cluster.root().join("run");
        if runtime.exists() {
            Ok(std::fs::remove_dir_all(runtime)?)
        } else {
            Ok(())
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // With its namespaces goes all that a cluster leaves but files, and those are in the
        // directory.
        self.cluster.keep();
    }
}
