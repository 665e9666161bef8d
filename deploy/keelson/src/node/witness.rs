//! `keelson node remove` for a witness, which has no pods and no Node.

use keelson_machine::cluster::Layout;
use keelson_machine::store::Access;
use keelson_membership::witness::registry;
use keelson_membership::witness::registry::Witness;
use keelson_terminal::{Progress, Result, say};

use crate::store;

/// The member goes first, because the store may need its vote for that.
pub async fn remove(layout: &Layout, access: &Access, witness: &Witness) -> Result<()> {
    let (name, mut progress) = (&witness.name, Progress::new(2));
    let removed = super::remove_members(access, name, |report| witness.owns(&report.member));
    progress
        .step("Removing its member of the store", removed)
        .await?;
    progress
        .step(
            "Ending the renewal of its certificate",
            registry::remove(layout, name),
        )
        .await?;
    say!(
        "\n{name} has left the cluster, and stops. To delete its copy of the store, type there: sudo keelson down --purge"
    );
    say!(
        "The store still accepts its certificate. If it is not trusted, change the CA: keelson certs ca add"
    );
    if let Ok(Some(advice)) = store::present_advice(layout).await {
        say!("{advice}");
    }
    Ok(())
}
