//! Checks the files in /etc/keelson that cannot be made again from others, so that a damaged one is
//! neither used nor taken for a missing one.
//!
//! Certificates and keys vouch for each other, which also serves for those of earlier releases, and
//! for those that an administrator has replaced. The other files have only their checksums.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::files::{Checked, Fault, exists, is_damaged, read_checked};
use keelson_machine::pki::Pairs;
use keelson_machine::store::records;
use keelson_machine::{files, pki};
use keelson_membership::keys;
use keelson_terminal::{Error, Result, say};
use rcgen::{KeyPair, PublicKeyData};
use sha2::{Digest, Sha256};
use x509_parser::prelude::{Pem, X509Certificate};

const FROM_A_BACKUP: &str = "copy it from another server, or from a backup: `keelson backup --newest` names one, and \
                             `keelson backup verify BACKUP --extract DIR` takes its files out";

struct Damage {
    file: PathBuf,
    why: String,
    remedy: Remedy,
}

enum Remedy {
    /// What the administrator has to do.
    Manual(&'static str),
    /// Without this file, all is well or is made again.
    Remove(PathBuf),
}

impl Damage {
    fn of(fault: Fault, remedy: impl FnOnce(&Path) -> Remedy) -> Result<Damage> {
        match fault {
            Fault::Damaged(file, why) => Ok(Damage {
                remedy: remedy(&file),
                file,
                why,
            }),
            Fault::Unreadable(error) => Err(error),
        }
    }

    fn text(&self) -> String {
        format!("{} is damaged: {}", self.file.display(), self.why)
    }
}

/// For `keelson status`.
pub fn problems(layout: &Layout, cluster: &Cluster) -> Vec<String> {
    let line = |damage: Damage| match damage.remedy {
        Remedy::Manual(hint) => format!("{}; {hint}", damage.text()),
        Remedy::Remove(_) => format!("{}; `keelson up` repairs that", damage.text()),
    };
    let pairs = match Pairs::lock_in_time(layout) {
        Ok(None) => {
            return vec![format!(
                "another process keeps {} locked, so no certificate can be checked or renewed; `lslocks` names it",
                layout.pki().display()
            )];
        }
        // A user who may not read the keys still learns about the other files.
        locked => locked.ok().flatten(),
    };
    find(layout, cluster, pairs).map_or_else(
        |error| vec![error.to_string()],
        |found| found.into_iter().map(line).collect(),
    )
}

/// Before a start: repairs what can be repaired, and fails on the rest.
pub fn check(layout: &Layout, cluster: &Cluster) -> Result<()> {
    for damage in find(layout, cluster, Pairs::lock(layout).ok())? {
        match &damage.remedy {
            Remedy::Manual(hint) => return Err(Error::new(damage.text()).hint(*hint)),
            Remedy::Remove(file) => {
                say!("Repairing: {}.", damage.text());
                files::remove(file)?;
            }
        }
    }
    for file in with_checksums(layout)
        .into_iter()
        .map(|(file, _)| file)
        .chain([layout.pki_file("sa", "key")])
    {
        // Files from an earlier release or from a backup get their checksums here. A missing file
        // needs none.
        let _ = keelson_files::add_checksum(&file);
    }
    remove_old_drafts(layout)
}

/// New settings would bring a new CA, and lack the keys of the store's Secrets.
pub fn refuse_store_without_settings(layout: &Layout) -> Result<()> {
    let (file, stores) = (layout.cluster_file(), layout.state().join("store"));
    let has_data = |member: &PathBuf| member.join("member.json").exists();
    if file.exists() || !files::entries(&stores).iter().any(has_data) {
        return Ok(());
    }
    Err(Error::new(format!("{} is missing, and {} has a cluster's data", file.display(), stores.display())).hint(
        "mount the disk that has it, or restore a backup; for a new cluster, move what is in that directory away",
    ))
}

/// Earlier releases named a draft `FILE.PID.new`, and never removed one that a crash had left. It
/// may hold a key.
fn remove_old_drafts(layout: &Layout) -> Result<()> {
    let is_abandoned = |path: &PathBuf| {
        let pid = path.to_str().and_then(|path| {
            path.strip_suffix(".new")?
                .rsplit_once('.')?
                .1
                .parse::<u32>()
                .ok()
        });
        pid.is_some_and(|pid| !Path::new("/proc").join(pid.to_string()).exists())
    };
    files::entries(&layout.pki())
        .iter()
        .filter(|path| is_abandoned(path))
        .try_for_each(|path| files::remove(path))
}

/// Checks keys and certificates only under their lock, because a pair that is being replaced does
/// not match.
fn find(layout: &Layout, cluster: &Cluster, pairs: Option<Pairs<'_>>) -> Result<Vec<Damage>> {
    let mut found = Vec::new();
    let parse = |file: &Path| match keelson_files::read_editable(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(serde_json::Value::Null),
        json => Ok(serde_json::from_slice(&json?)?),
    };
    for (file, remedy) in with_checksums(layout)
        .into_iter()
        .filter(|(file, _)| !file.is_dir())
    {
        found.extend(
            read_checked(&file, parse)
                .err()
                .map(|fault| Damage::of(fault, |_| remedy))
                .transpose()?,
        );
    }
    found.extend(copies(layout, cluster)?);
    let Some(_pairs) = pairs else {
        return Ok(found);
    };
    if let Some(file) = missing_key(layout, cluster) {
        let why = "it is missing, and the cluster's data depends on it".to_owned();
        found.push(Damage {
            file,
            why,
            remedy: Remedy::Manual(FROM_A_BACKUP),
        });
        return Ok(found);
    }
    found.extend(identities(layout, cluster)?);
    if cluster.is_server()
        && let Err(fault) = signing_key(layout)
    {
        let is_public = |file: &Path| file == layout.pki_file("sa", "pub");
        found.push(Damage::of(fault, |file| match is_public(file) {
            true => Remedy::Remove(file.to_owned()),
            false => Remedy::Manual(FROM_A_BACKUP),
        })?);
    }
    Ok(found)
}

/// When all files of a key are gone, nothing in `pki` tells this server from a new one. What it has
/// written elsewhere does.
fn missing_key(layout: &Layout, cluster: &Cluster) -> Option<PathBuf> {
    if !cluster.is_server() || !records::has_data(layout, cluster) {
        return None;
    }
    let keyring = layout.pki().join("keyring.json");
    let has_record = cluster
        .member_names()
        .iter()
        .any(|member| layout.member_record(member).exists());
    let mut needed = Vec::new();
    if has_record || layout.kubeconfig("admin").exists() {
        needed.extend([layout.pki_file("ca", "crt"), layout.pki_file("ca", "key")]);
        let is_in_keyring = keys::load(layout).is_ok_and(|keyring| keyring.signing.is_some());
        needed.extend((!is_in_keyring).then(|| layout.pki_file("sa", "key")));
    }
    // Every release that keeps a record writes the API server's configuration, even without
    // encryption.
    needed.extend((has_record && !layout.encryption_config().exists()).then_some(keyring));
    needed
        .into_iter()
        .find(|file| exists(file).is_ok_and(|exists| !exists))
}

fn with_checksums(layout: &Layout) -> Vec<(PathBuf, Remedy)> {
    let mut dispensable = files::entries(&layout.configuration().join("tokens"));
    let learned = ["servers.json", "contacts.json", "configured-flags.json"];
    dispensable.extend(learned.map(|name| layout.configuration().join(name)));
    dispensable.push(layout.state().join("manifests.json"));
    let mut all: Vec<_> = dispensable
        .into_iter()
        .map(|file| (file.clone(), Remedy::Remove(file)))
        .collect();
    all.push((
        layout.pki().join("keyring.json"),
        Remedy::Manual(FROM_A_BACKUP),
    ));
    for file in [
        layout.backup_schedule(),
        layout.configuration().join("local-backups.json"),
    ] {
        all.push((
            file,
            Remedy::Manual("remove it, and set the backups up again with `keelson backup`"),
        ));
    }
    all
}

/// The last good copies of the user's files are named by their digests.
fn copies(layout: &Layout, cluster: &Cluster) -> Result<Vec<Damage>> {
    let check = |file: &Path| {
        let digest = hex::encode(Sha256::digest(std::fs::read(file)?));
        match file
            .file_name()
            .is_some_and(|name| digest.starts_with(&*name.to_string_lossy()))
        {
            true => Ok(()),
            false => Err(io::Error::new(
                ErrorKind::InvalidData,
                "it does not match its digest",
            )),
        }
    };
    let flags = || cluster.extra_flags.values().flatten();
    let remedy = |file: &Path| match flags().any(|flag| flag.ends_with(&*file.to_string_lossy())) {
        true => Remedy::Manual("give `keelson up` the flag that named the original again"),
        false => Remedy::Remove(file.to_owned()),
    };
    let copies = files::entries(&layout.last_good())
        .into_iter()
        .filter(|file| file.is_file());
    copies
        .filter_map(|file| read_checked(&file, check).err())
        .map(|fault| Damage::of(fault, remedy))
        .collect()
}

fn identities(layout: &Layout, cluster: &Cluster) -> Result<Vec<Damage>> {
    let names = if cluster.is_server() {
        pki::file_names(cluster)
    } else {
        vec![cluster.identity_name()]
    };
    let exists = |name: &str, extension| layout.pki_file(name, extension).exists();
    if !exists("ca", "crt") && !exists("ca", "key") && !names.iter().any(|name| exists(name, "crt"))
    {
        return Ok(Vec::new());
    }
    let of_ca = |fault: Fault| {
        let hint = if cluster.is_server() {
            FROM_A_BACKUP
        } else {
            "copy it from a server"
        };
        Ok(vec![Damage::of(fault, |_| Remedy::Manual(hint))?])
    };
    let authorities = match blocks(&layout.pki_file("ca", "crt")) {
        Ok(authorities) => authorities,
        Err(fault) => return of_ca(fault),
    };
    let authorities: Vec<X509Certificate<'_>> = authorities
        .iter()
        .filter_map(|pem| pem.parse_x509().ok())
        .collect();
    if let Err(fault) = pair(layout, "ca", &authorities, cluster.is_server()) {
        return of_ca(fault);
    }
    // A server issues what it lacks.
    let present = names
        .iter()
        .filter(|name| !cluster.is_server() || (exists(name, "crt") && exists(name, "key")));
    let remedy = |file: &Path| match cluster.is_server() {
        true => Remedy::Remove(file.to_owned()),
        false => Remedy::Manual("join again with a new token; the machine keeps its volumes"),
    };
    present
        .filter_map(|name| pair(layout, name, &authorities, true).err())
        .map(|fault| Damage::of(fault, remedy))
        .collect()
}

/// The blocks of a PEM file, of which none may be broken.
fn blocks(file: &Path) -> Checked<Vec<Pem>> {
    let text = read_checked(file, |file| keelson_formats::text::read_bytes(file))?;
    let blocks: Vec<Pem> = Pem::iter_from_buffer(&text).map_while(Result::ok).collect();
    let count = |mark: &str| String::from_utf8_lossy(&text).matches(mark).count();
    let is_marked = |pem: &Pem| {
        ["BEGIN", "END"]
            .iter()
            .all(|end| count(&format!("-----{end} {}-----", pem.label)) > 0)
    };
    let is_whole =
        !blocks.is_empty() && count("-----") == 4 * blocks.len() && blocks.iter().all(is_marked);
    if is_whole && !text.contains(&0) {
        Ok(blocks)
    } else {
        Err(Fault::Damaged(
            file.to_owned(),
            "it is not valid PEM".to_owned(),
        ))
    }
}

/// Names the file that is wrong.
fn pair(
    layout: &Layout,
    name: &str,
    authorities: &[X509Certificate<'_>],
    has_key: bool,
) -> Checked<()> {
    let (file, key_file) = (layout.pki_file(name, "crt"), layout.pki_file(name, "key"));
    let wrong = |why: &str| Fault::Damaged(file.clone(), why.to_owned());
    let mut public_key = None;
    for pem in blocks(&file)? {
        let certificate = pem.parse_x509().ok().filter(|_| pem.label == "CERTIFICATE");
        let certificate =
            certificate.ok_or_else(|| wrong("it holds something else than certificates"))?;
        let is_valid = match authorities
            .iter()
            .find(|ca| ca.subject() == certificate.issuer())
        {
            Some(ca) => certificate.verify_signature(Some(ca.public_key())).is_ok(),
            // Its CA is elsewhere, or has been retired.
            None => true,
        };
        if !is_valid {
            return Err(wrong("its signature is not valid"));
        }
        public_key.get_or_insert(certificate.public_key().raw.to_vec());
    }
    // A signature covers neither the encoding around it, nor a certificate whose issuer is
    // misspelt. Whoever replaces a pair in place changes both files.
    for (one, other) in [(&file, &key_file), (&key_file, &file)] {
        if one.exists()
            && is_damaged(read_checked(one, keelson_files::read_editable))?
            && !(other.exists() && is_damaged(read_checked(other, keelson_files::read))?)
        {
            let why = "its content does not match its checksum (if you have edited it, add an empty line to its end)";
            return Err(Fault::Damaged(one.clone(), why.to_owned()));
        }
    }
    if has_key && Some(key(&key_file)?.subject_public_key_info()) != public_key {
        return Err(Fault::Damaged(
            key_file,
            format!("it is not the key of {}", file.display()),
        ));
    }
    Ok(())
}

fn key(file: &Path) -> Checked<KeyPair> {
    blocks(file)?;
    let text = read_checked(file, |file| keelson_formats::text::read_bytes(file))?;
    KeyPair::from_pem(&String::from_utf8_lossy(&text))
        .map_err(|error| Fault::Damaged(file.to_owned(), error.to_string()))
}

/// Once a keyring has them, both files are written from it.
fn signing_key(layout: &Layout) -> Checked<()> {
    let (private, public) = (layout.pki_file("sa", "key"), layout.pki_file("sa", "pub"));
    if !keys::load(layout).is_ok_and(|keyring| keyring.signing.is_none())
        || !(private.exists() || public.exists())
    {
        return Ok(());
    }
    let key = key(&private)?;
    if !public.exists() {
        return Ok(());
    }
    // Its very text seals keys of the store. Whoever replaces the key replaces both files.
    let is_replaced = is_damaged(read_checked(&private, keelson_files::read))?;
    if is_replaced && !is_damaged(read_checked(&public, keelson_files::read))? {
        return Err(Fault::Damaged(
            private,
            "its content does not match its checksum".to_owned(),
        ));
    }
    let is_flipped =
        !is_replaced && is_damaged(read_checked(&public, keelson_files::read_editable))?;
    let is_listed =
        |pem: &Pem| pem.label == "PUBLIC KEY" && pem.contents == key.subject_public_key_info();
    if is_flipped || !blocks(&public)?.iter().any(is_listed) {
        return Err(Fault::Damaged(
            public,
            format!("it is not the public key of {}", private.display()),
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use keelson_machine::cluster::Network;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// On a file system that has extended attributes.
    fn server() -> Result<(tempfile::TempDir, Layout, Cluster)> {
        let root = tempfile::tempdir_in("/var/tmp").expect("a directory");
        let (layout, cluster) = (
            Layout::new(root.path()),
            Cluster::new(0, Network::Host, 1, 1, PathBuf::new()),
        );
        cluster.save(&layout)?;
        keys::ensure(&layout, &cluster)?;
        pki::ensure(&layout, &cluster, &[])?;
        assert!(problems(&layout, &cluster).is_empty());
        Ok((root, layout, cluster))
    }

    fn damaged(whole: &[u8], random: &mut StdRng) -> Vec<u8> {
        let (mut content, at) = (whole.to_vec(), random.random_range(0..whole.len() - 1));
        match random.random_range(0..4) {
            0 => content.truncate(at),
            1 => content[at..].iter_mut().take(16).for_each(|byte| *byte = 0),
            _ => content[at] ^= 1 << random.random_range(0..8),
        }
        content
    }

    #[test]
    fn any_damage_to_a_key_or_a_setting_names_its_file() -> Result<()> {
        let (_root, layout, cluster) = server()?;
        let mut random = StdRng::seed_from_u64(7);
        let names = [
            "ca.crt",
            "ca.key",
            "sa.key",
            "sa.pub",
            "keyring.json",
            "admin.crt",
            "admin.key",
        ];
        for file in names
            .map(|name| layout.pki().join(name))
            .into_iter()
            .chain([layout.cluster_file()])
        {
            let whole = fs::read(&file).expect("it is there");
            for content in (0..60)
                .map(|_| damaged(&whole, &mut random))
                .chain([Vec::new()])
            {
                fs::write(&file, &content).expect("written");
                let found = Cluster::load(&layout).map_or_else(
                    |error| vec![error.to_string()],
                    |_| problems(&layout, &cluster),
                );
                let is_named = found
                    .iter()
                    .any(|problem| problem.starts_with(&*file.to_string_lossy()));
                assert!(
                    is_named,
                    "{found:?} of {}: {}",
                    file.display(),
                    content.escape_ascii()
                );
            }
            fs::write(&file, whole).expect("written");
        }
        Ok(())
    }

    #[test]
    fn a_key_that_cannot_be_read_is_not_replaced() -> Result<()> {
        let (root, layout, cluster) = server()?;
        for name in ["admin.key", "admin.crt", "sa.pub"] {
            let (file, away) = (layout.pki().join(name), root.path().join("away"));
            files::rename(&file, &away)?;
            // Even root cannot read a directory as a file.
            files::directory(&file, 0o700)?;
            let error = check(&layout, &cluster).expect_err("refused").to_string();
            assert!(
                error.starts_with("cannot read") && file.is_dir(),
                "{name}: {error}"
            );
            if name == "admin.crt" {
                let key = files::text(&layout.pki_file("admin", "key"))?;
                assert!(pki::ensure(&layout, &cluster, &[]).is_err());
                assert!(files::text(&layout.pki_file("admin", "key"))? == key);
            }
            files::remove(&file)?;
            files::rename(&away, &file)?;
        }
        Ok(())
    }

    #[test]
    fn what_is_missing_is_made_again_only_if_nothing_hangs_on_it() -> Result<()> {
        let (root, layout, cluster) = server()?;
        for (name, is_replaceable) in [
            ("ca.crt", false),
            ("ca.key", false),
            ("sa.key", false),
            ("sa.pub", true),
        ] {
            let (file, away) = (layout.pki().join(name), root.path().join("away"));
            files::rename(&file, &away)?;
            let started =
                check(&layout, &cluster).and_then(|()| pki::ensure(&layout, &cluster, &[]));
            assert_eq!(started.is_ok(), is_replaceable, "{name}");
            assert_eq!(
                files::text(&file).ok(),
                files::text(&away).ok().filter(|_| is_replaceable)
            );
            files::rename(&away, &file)?;
        }
        files::write(&layout.store("member-1").join("member.json"), b"{}", 0o600)?;
        refuse_store_without_settings(&layout)?;
        files::remove(&layout.cluster_file())?;
        assert!(refuse_store_without_settings(&layout).is_err());
        Ok(())
    }

    #[test]
    fn a_server_with_data_gets_no_new_keys_when_all_files_of_one_are_gone() -> Result<()> {
        for gone in [
            &[""][..],
            &["sa.key", "sa.pub"],
            &["keyring.json", "encryption.json"],
        ] {
            let (_root, layout, cluster) = server()?;
            files::write(&layout.store("member-1").join("member.json"), b"{}", 0o600)?;
            files::write(&layout.member_record("member-1"), b"{}", 0o600)?;
            check(&layout, &cluster)?;
            gone.iter()
                .try_for_each(|name| files::remove(&layout.pki().join(name)))?;
            let error = check(&layout, &cluster).expect_err("refused").to_string();
            assert!(error.contains("is missing"), "{gone:?}: {error}");
        }
        Ok(())
    }

    #[test]
    fn an_administrator_may_replace_a_pair_and_edit_the_settings_in_place() -> Result<()> {
        let (_root, layout, cluster) = server()?;
        let pair = pki::Authority::make()?;
        fs::write(layout.pki_file("ca", "crt"), pair.certificate).expect("written");
        fs::write(layout.pki_file("ca", "key"), pair.key).expect("written");
        fs::write(
            layout.cluster_file(),
            files::text(&layout.cluster_file())? + "\n",
        )
        .expect("written");
        check(&layout, &Cluster::demand(&layout)?)?;
        assert!(problems(&layout, &cluster).is_empty());
        Ok(())
    }
}
