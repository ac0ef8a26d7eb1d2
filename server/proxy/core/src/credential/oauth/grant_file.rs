//! Moves the grants of a stopped proxy from its state directory into a shared store.
//!
//! A grant must live in only one place, because some vendors revoke it if a
//! refresh token is used twice.

use std::path::Path;

use super::{
    directory::{Content, Directory, LockedFile},
    error::VaultError,
    record::GrantId,
    table::GrantTable,
    vault::parse_locked_row,
};

/// A grant that is still in a state directory.
pub struct GrantFile {
    directory: Directory,
    id: GrantId,
    /// The name of the resource or template whose calls use the grant. Empty if Tollgate 0.4.0 wrote the
    /// file.
    pub resource: String,
}

impl GrantFile {
    /// The grants in a state directory. A damaged file is an error, because its grant would stay behind.
    pub async fn read_all(state_dir: &Path) -> Result<Vec<GrantFile>, VaultError> {
        let mut grants = Vec::new();
        for id in Directory(state_dir.to_owned()).ids().await? {
            let directory = Directory(state_dir.to_owned());
            if let (_, Content::Record(record)) = lock(&directory, &id).await? {
                grants.push(GrantFile { directory, id, resource: record.owner.resource });
            }
        }
        Ok(grants)
    }

    /// Stores the grant, unless the store has a newer version. Afterwards, its file only says where it has
    /// moved.
    pub async fn move_to(&self, table: &dyn GrantTable) -> Result<(), VaultError> {
        let (row, stored_json) = table.try_lock(self.id.to_string()).await?;
        let (file, Content::Record(record)) = lock(&self.directory, &self.id).await? else {
            // A proxy has moved the grant in the meantime.
            return Ok(());
        };
        if parse_locked_row(&stored_json)?.is_none_or(|stored| stored.version < record.version) {
            let json = serde_json::to_vec(&record).expect("a record is valid JSON");
            row.save(record.version, json.into()).await?;
        }
        file.mark_moved(table.id()).await
    }
}

async fn lock(directory: &Directory, id: &GrantId) -> Result<(LockedFile, Content), VaultError> {
    let locked = directory.try_lock(id).await?;
    locked.ok_or_else(|| {
        VaultError::Busy(format!("a running proxy keeps {} locked", directory.file(id).display()))
    })
}
