//! The write-behind delegation that comes with the reply to a create.

use super::Coherent;
use frontend::ClientRecords;
use types::DelegationId;
use vfs::{ClientId, OpenReply, Verifier};

/// Delegates the file that `client` has created, unless other clients work in its directory.
pub(crate) async fn delegate(
    this: &Coherent,
    client: ClientId,
    created: &OpenReply,
) -> Option<(DelegationId, Verifier)> {
    let (file, records) = (created.attr.file, ClientRecords(this.frontend.as_deref()?.clone()));
    let verifier = records.verifier_for_new_file(file).await?;
    let id = match this.delegating.held_by(client, file) {
        // The first reply was lost.
        Some(id) => id,
        None if created.trust.is_zero() => return None,
        None => this.let_write_behind(client, file, false).await?,
    };
    Some((id, verifier))
}
