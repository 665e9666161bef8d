//! Sequences of operations on a whole cluster, for the faults that lie where two features meet.
//!
//! A pure [`model`] chooses each operation and says what must be so afterwards. [`operations`]
//! types it as the manual has it, while a client writes ([`ledger`]). Then [`checks`] compares the
//! machines with both.

mod checks;
mod ledger;
mod model;
mod operations;

use keelson_harness::{Result, catching};
use model::Model;
use model::Operation::{self, *};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use operations::Site;
use rand::SeedableRng;

use crate::scenarios::machines::{seeds, steps};

/// What `deploy/test all` has time for.
pub fn short() -> Result<()> {
    run_all(&[
        JoinAsServer(1),
        JoinAsServer(2),
        Away(0),
        RotateCa,
        Back(0),
        JoinAsServer(0),
        Recover {
            survivor: 1,
            lags: true,
        },
        Back(2),
    ])
}

/// Meetings that chance takes long to arrange.
pub fn chosen() -> Result<()> {
    let three = [JoinAsServer(1), JoinAsServer(2), JoinAsWorker(3)];
    let restore = |backup, onto| Restore { backup, onto };
    let sequences: [&[Operation]; 4] = [
        &[
            Backup(1),
            RotateCa,
            RotateSigningKey,
            RotateEncryptionKey,
            restore(0, 2),
            JoinAsWorker(3),
            JoinAsServer(0),
        ],
        &[
            Away(2),
            RestoreSnapshot(1),
            RotateCa,
            RestoreSnapshot(1),
            Back(2),
            JoinAsServer(2),
            JoinAsServer(0),
        ],
        &[
            Backup(0),
            Remove(1),
            restore(0, 3),
            restore(0, 1),
            JoinAsServer(3),
            Upgrade(1),
            JoinAsServer(0),
        ],
        &[
            LoseStore(0),
            FullDisk {
                server: 1,
                is_lost: true,
            },
            Back(1),
            JoinAsServer(1),
            Recover {
                survivor: 1,
                lags: true,
            },
        ],
    ];
    sequences
        .iter()
        .try_for_each(|sequence| run_all(&[&three, *sequence].concat()))
}

pub fn seeded() -> Result<()> {
    let steps = steps()?;
    for seed in seeds("0..3")? {
        let (mut model, mut chance) = (Model::new(), rand::rngs::StdRng::seed_from_u64(seed));
        let mut next = || {
            let operation = model.choose(&mut chance);
            model.apply(operation);
            operation
        };
        println!("seed {seed}");
        run_all(&(0..steps).map(|_| next()).collect::<Vec<_>>())
            .map_err(|error| format!("SEEDS={seed}..{}: {error}", seed + 1))?;
    }
    Ok(())
}

/// On a thread with mounts of its own, since the disks of the stores must outlive the machines'
/// namespaces.
fn run_all(operations: &[Operation]) -> Result<()> {
    let run = || {
        unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_FS)?;
        mount(
            None::<&str>,
            "/",
            None::<&str>,
            MsFlags::MS_REC | MsFlags::MS_PRIVATE,
            None::<&str>,
        )?;
        let (mut site, mut model) = (Site::new()?, Model::new());
        for (step, &operation) in operations.iter().enumerate() {
            assert!(
                model.possible().contains(&operation),
                "{operation:?} is not possible in {model:?}"
            );
            let before = model.clone();
            model.apply(operation);
            catching(|| {
                site.perform(operation, &before)
                    .and_then(|()| checks::all(&site, &model, step))
            })
            .map_err(|error| {
                format!("after {:?}: {error}\n{}", &operations[..=step], site.logs())
            })?;
        }
        println!(
            "{operations:?}: {} acknowledged writes",
            site.ledger.acknowledged()
        );
        Ok(())
    };
    std::thread::scope(|scope| {
        scope
            .spawn(|| catching(run))
            .join()
            .expect("a caught panic ends no thread")
    })
}
