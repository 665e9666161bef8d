//! `keelson store recover`: a new store of the one member that is left.

use std::path::Path;

use clap::Args;
use keelson_formats::terminal::quoted;
use keelson_machine::cluster::{Cluster, Layout, servers};
use keelson_machine::files::relocate;
use keelson_machine::processes::supervisor;
use keelson_machine::store::records::store_id;
use keelson_machine::store::{raftstore, records};
use keelson_machine::{files, host};
use keelson_membership::certs::surviving;
use keelson_membership::incarnation::{Cause, Signed, number, superseded};
use keelson_membership::{duplicate, incarnation};
use keelson_terminal::{Error, Result, output, say};

#[derive(Args)]
pub struct Recover {
    /// The member that is left [default: this machine's first]
    #[arg(long)]
    member: Option<String>,
    /// The members that cannot be reached, or whose data is still here, are permanently lost
    #[arg(long)]
    others_are_gone: bool,
    /// Go on from this server's data although the cluster runs elsewhere, or has been restored or
    /// recovered there; the servers there then stop
    #[arg(long)]
    force: bool,
    /// Go on although the member's log is damaged, and keep what is intact
    #[arg(long)]
    accept_loss: bool,
}

/// Returns the name of the survivor.
fn refuse_recovery(layout: &Layout, cluster: &Cluster, options: &Recover) -> Result<String> {
    cluster.refuse_witness(
        "it lacks the cluster's keys: recover a server that has its data, or restore a backup",
    )?;
    // It would supersede the original.
    duplicate::refuse(layout)?;
    let names = cluster.member_names();
    let Some(first) = names.first() else {
        return Err(Error::new("this machine is a worker")
            .hint("type the command on a server that has its data"));
    };
    let member = options.member.as_ref().unwrap_or(first);
    if !names.contains(member) {
        return Err(Error::new(format!("the cluster has no member {member}"))
            .hint(format!("it has {}", names.join(", "))));
    }
    if supervisor::is_running(layout) {
        return Err(Error::new("the cluster runs").hint("stop it first: keelson down"));
    }
    if let Some(begun) = cluster.recovering.as_ref().filter(|begun| *begun != member) {
        return Err(
            Error::new(format!("a recovery of {begun} was cut short")).hint(format!(
                "finish it first: keelson store recover --member={}",
                quoted(begun)
            )),
        );
    }
    if cluster.recovering.is_none() && !layout.store(member).exists() {
        return Err(Error::new(format!(
            "{member} has no data in {}",
            layout.store(member).display()
        ))
        .hint("recover a member that has, or restore a backup"));
    }
    let present = names
        .iter()
        .filter(|name| *name != member && layout.store(name).join("member.json").exists())
        .count();
    if present + 1 > names.len() / 2
        && present > 0
        && !options.others_are_gone
        && cluster.recovering.is_none()
    {
        return Err(Error::new(format!("nothing was changed: with {member} the data of a quorum is here"))
            .hint("`keelson up` takes it up; if the others' data is of no use, say so with --others-are-gone"));
    }
    Ok(member.clone())
}

/// The only server has no other members that would refuse its recovery, but a copy of its machine
/// may run.
async fn refuse_beside_a_copy(layout: &Layout, cluster: &Cluster) -> Result<()> {
    if !cluster.is_alone() {
        return Ok(());
    }
    let (_, serving) = incarnation::survey(layout, cluster).await?;
    let Some(other) = serving
        .iter()
        .find(|server| !host::is_here(server.address.ip()))
    else {
        return Ok(());
    };
    Err(Error::new(format!("nothing was changed: the cluster still runs at {}", other.address))
        .hint("if this machine is a copy, type here `keelson down --purge`; to take the other's place, stop it or add --force"))
}

/// Makes a store of one member of the data in `data_dir`, and returns its revision.
fn recover_member(
    layout: &Layout,
    cluster: &Cluster,
    data_dir: &Path,
    bump: u64,
    options: &Recover,
) -> Result<u64> {
    let certificate = |extension| {
        layout
            .pki_file("raftstore", extension)
            .display()
            .to_string()
    };
    let mut arguments = vec![
        "recover".to_owned(),
        format!("--data-dir={}", data_dir.display()),
        format!("--name={}", cluster.member_names()[0]),
        format!("--initial-advertise-peer-urls={}", cluster.peer_url(0)),
        format!("--peer-cert-file={}", certificate("crt")),
        format!("--peer-key-file={}", certificate("key")),
        format!(
            "--peer-trusted-ca-file={}",
            layout.pki_file("ca", "crt").display()
        ),
        format!("--bump-revision={bump}"),
        "--mark-compacted".to_owned(),
    ];
    arguments.extend(
        options
            .others_are_gone
            .then(|| "--others-are-gone".to_owned()),
    );
    arguments.extend(options.accept_loss.then(|| "--accept-loss".to_owned()));
    let said = raftstore(&arguments)?;
    // The data is about to move there.
    let said = said.replace(
        &*data_dir.to_string_lossy(),
        &layout.store(&cluster.member_names()[0]).to_string_lossy(),
    );
    output::lines(
        said.lines()
            .take_while(|line| !line.starts_with("What to do next")),
    )?;
    let revision = said
        .split(" at revision ")
        .nth(1)
        .and_then(|rest| rest.split(' ').next()?.parse().ok());
    Ok(revision.unwrap_or(0))
}

/// The survivor of a cluster of `keelson up` becomes its one member, under the name of this
/// machine's first, and begins a new incarnation. The others' data is set aside.
pub async fn recover(layout: &Layout, options: &Recover) -> Result<()> {
    let hint = "name its directory with --root; a member elsewhere is recovered with `raftstore recover --data-dir DIR`";
    Cluster::demand_or(layout, hint)?;
    let _alone = files::lock(&layout.configuration())?;
    let mut cluster = Cluster::demand_or(layout, hint)?;
    let (names, member) = (
        cluster.member_names(),
        refuse_recovery(layout, &cluster, options)?,
    );
    let before = cluster.clone();
    if cluster.recovering.is_none() {
        incarnation::inquire_before_start(layout, &cluster).await;
        if !options.force {
            superseded::refuse(layout, &cluster)?;
            refuse_beside_a_copy(layout, &cluster).await?;
        }
        // The survivor may lag behind the other members, and with --force behind a cluster that
        // runs elsewhere.
        let serving = if options.force {
            incarnation::survey(layout, &cluster).await?.1
        } else {
            Vec::new()
        };
        surviving::keep_through_replacement(layout, &cluster, &serving, None).await?;
        (cluster.recovering, cluster.recovering_store) =
            (Some(member.clone()), store_id(layout, &member));
    }
    let latest = incarnation::statements(layout)?
        .last()
        .map_or(0, Signed::incarnation);
    let number = number::after(latest.max(cluster.incarnation))?;
    // First of all it is written down: cut short at any point, `keelson up` starts nothing, which
    // could be a quorum of the old cluster beside the new one, or a new one without anything in it.
    cluster.save(layout)?;
    // A recovery that was cut short at its very end has moved the survivor already.
    let has_moved =
        before.recovering.is_some() && !layout.store(&member).join("member.json").exists();
    let survivor = if has_moved { &names[0] } else { &member };
    let is_bumped = cluster
        .recovering_store
        .is_some_and(|id| store_id(layout, survivor).is_some_and(|now| now != id));
    // The survivor may lag, and the others may have told their clients of revisions that it never
    // saw. Its own revision is at least the number of its incarnation.
    let bump = if is_bumped {
        1
    } else {
        number - cluster.incarnation
    };
    let mut revision =
        match recover_member(layout, &cluster, &layout.store(survivor), bump, options) {
            Ok(revision) => revision,
            Err(error) => return before.save(layout).and(Err(error)),
        };
    // The data was from before this incarnation.
    if revision < number {
        revision = recover_member(
            layout,
            &cluster,
            &layout.store(survivor),
            number - revision,
            options,
        )?;
    }
    let now = jiff::Timestamp::now().as_second();
    for name in names
        .iter()
        .filter(|name| *name != survivor && layout.store(name).exists())
    {
        relocate::move_contents(
            &layout.store(name),
            &layout.store(&format!("{name}.lost-{now}")),
        )?;
    }
    if *survivor != names[0] {
        relocate::move_contents(&layout.store(survivor), &layout.store(&names[0]))?;
    }
    // Members that are added again are new ones.
    records::prepare(layout)?;
    let former = servers::known(layout);
    servers::replace(layout, &[], 0)?;
    // The statement tells workers where this machine is now. `up` says what is wrong with an
    // address that it lacks.
    let address = host::choose_address(layout, &cluster)
        .ok()
        .or(cluster.address);
    let mut recovered = Cluster {
        incarnation: number.max(revision),
        address,
        members: 1,
        founders: Some(1),
        ..cluster
    };
    (recovered.recovering, recovered.recovering_store) = (None, None);
    recovered.rename_flags(&before);
    incarnation::begin(layout, &recovered, Cause::Recovery, former)?;
    recovered.save(layout)?;
    say!(
        "\nThe cluster's store has one member now, and the other servers will stop. Next: keelson up"
    );
    Ok(())
}
