//! Lists the copies that a node has, whatever the cluster knows of them. All functions here block.

use std::fs::{File, Metadata};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::os::unix::fs::MetadataExt as _;

use keelson_volumes::copier::SNAPSHOTS;
use keelson_volumes::outdated::{Held, Provenance, Role};
use keelson_volumes::retired::{Fate, Kind, Retired};

use crate::moves::{Departure, Transit};
use crate::retired::{Area, Entry, new_copy, owner};
use crate::sized::periods::provenance_of;
use crate::sized::{Images, Slot};
use crate::standby::{Copies, read_record};
use crate::untrusted::if_found;
use crate::{image_files, record};

/// The provisioner's names begin so. A directory of another name counts only if it has a record, so
/// `lost+found` does not.
const VOLUME_PREFIX: &str = "pvc-";

fn of_standby(image: &File) -> io::Result<Option<Provenance>> {
    Ok(read_record(image)?.map(|record| Provenance {
        generation: record.generation,
        lineage: record.lineage,
    }))
}

/// Describes a directory that is not retired yet. The ID names this very directory, and no later
/// one of its name.
fn leftover(name: String, directory: &Metadata, kind: Kind) -> Retired {
    let mut hasher = DefaultHasher::new();
    (&name, directory.ino(), directory.created().ok()).hash(&mut hasher);
    let (id, since) = (format!("{:010x}", hasher.finish() >> 24), directory.ctime());
    Retired {
        id,
        since,
        volume: name,
        ..new_copy("", kind, Fate::Kept)
    }
}

impl Images {
    /// Returns each copy that lies where pods would get it, described as the leftover that it would
    /// be.
    fn in_place(&self) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for area in self.pool.retirement().areas() {
            for name in image_files::names_in(area.parent())? {
                let path = area.parent().join(&name);
                let Some(found) = if_found(path.symlink_metadata())?.filter(|found| found.is_dir())
                else {
                    continue;
                };
                if !name.starts_with(VOLUME_PREFIX) && record::read(&path).is_none() {
                    continue;
                }
                entries.extend(area.describe(path, leftover(name, &found, Kind::Leftover))?);
            }
        }
        Ok(entries)
    }

    /// Returns those copies and the snapshots.
    fn unretired(&self) -> io::Result<Vec<Entry>> {
        let mut entries = self.in_place()?;
        // A pool that does not mount must not hold up the directories.
        let Ok(Some(root)) = self.pool.root() else {
            return Ok(entries);
        };
        for id in self.snapshots()? {
            let path = root.join(SNAPSHOTS).join(&id);
            let Some(found) = if_found(path.symlink_metadata())? else {
                continue;
            };
            entries.extend(
                Area::new(&root).describe(path, leftover(id, &found, Kind::LeftoverSnapshot))?,
            );
        }
        Ok(entries)
    }

    /// Lists the snapshots, and the copies in a volume's place, for whose name `is_wanted` does not
    /// hold. They stay where they are, since a later restore may bring their volume back.
    pub fn leftovers(&self, is_wanted: impl Fn(&str) -> bool) -> io::Result<Vec<Retired>> {
        Ok(self
            .unretired()?
            .into_iter()
            .map(|entry| entry.copy)
            .filter(|copy| !is_wanted(&copy.volume))
            .collect())
    }

    /// Retires a leftover under its ID, because a person has named it. Does nothing if no leftover
    /// has that ID.
    pub fn retire_leftover(&self, id: &str) -> io::Result<()> {
        let Some(Entry { area, path, copy }) =
            self.unretired()?.into_iter().find(|it| it.copy.id == id)
        else {
            return Ok(());
        };
        let (name, is_image) = (copy.volume.clone(), copy.shape.is_some());
        let retired = Retired {
            id: copy.id,
            ..new_copy(&name, copy.kind, copy.fate)
        };
        if copy.kind == Kind::LeftoverSnapshot {
            // The pool's lock keeps a snapshot from being freed while it is being copied.
            let _room = image_files::lock(area.parent())?;
            return area.retire_as(&path, retired).map(drop);
        }
        if is_image {
            return self
                .detach_and(&name, |directory| area.retire_as(directory, retired))
                .map(drop);
        }
        area.retire_as(&path, retired).map(drop)
    }

    /// Lists the whole copies that may be the newest of their volume, and the notes of where
    /// volumes have gone.
    pub fn held(&self) -> io::Result<Vec<Held>> {
        let (mut held, mut others) = (Vec::new(), Vec::new());
        // Copies are renamed from a standby's place to a volume's, and then retired, so none is
        // missed in this order.
        for volume in Copies(self).names()?.unwrap_or_default() {
            let slot = Slot::Standby(volume.clone());
            let Some((directory, (image, _))) = self.directory(&slot)?.zip(self.find(&slot)?)
            else {
                continue;
            };
            let (owner, role) = (owner::read(&directory), Role::Standby);
            held.extend(of_standby(&image)?.map(|provenance| Held {
                volume,
                owner,
                role,
                provenance,
                is_standby: true,
                ..Held::default()
            }));
        }
        for Entry { copy, .. } in self.in_place()? {
            others.push((self.provenance(&copy.volume)?, Role::Primary, copy));
        }
        for entry in self.pool.retirement().entries()? {
            let image = entry.image()?.map(|(image, _)| image);
            let provenance = match (entry.copy.kind, &image) {
                (Kind::Standby, Some(image)) => of_standby(image)?,
                (Kind::Moved | Kind::Deleted | Kind::Leftover, _) => {
                    if_found(provenance_of(&entry.path, image.as_ref()))?
                }
                _ => None,
            };
            others.push((provenance, Role::Retired, entry.copy));
        }
        for (
            provenance,
            role,
            Retired {
                id,
                volume,
                owner,
                shape,
                fate,
                kind,
                ..
            },
        ) in others
        {
            let (id, is_released, is_standby) =
                (Some(id), fate == Fate::Released, kind == Kind::Standby);
            held.extend(provenance.map(|provenance| Held {
                id,
                volume,
                owner,
                role,
                provenance,
                shape,
                is_released,
                is_standby,
            }));
        }
        for transit in Transit::all(&self.pool)? {
            held.extend(transit.departures()?.into_iter().map(
                |(volume, uid, Departure { generation, .. })| Held {
                    volume,
                    role: Role::Departed(uid),
                    provenance: Provenance {
                        generation,
                        lineage: None,
                    },
                    ..Held::default()
                },
            ));
        }
        Ok(held)
    }
}
