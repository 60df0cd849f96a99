//! Renders secrets and configs as tables and documents, never with their content.

use roster_model::{cause::Bytes, report::FileView, time::Timestamp};
use serde::Serialize;

use super::{list::ago, table::Table};

#[derive(Debug, Serialize)]
pub struct FileDocument {
    pub name: String,
    pub stack: Option<String>,
    pub size: u64,
    pub services: Vec<String>,
    pub created: String,
    /// When its content last changed.
    pub updated: String,
}

impl From<&FileView> for FileDocument {
    fn from(view: &FileView) -> Self {
        Self {
            name: view.file.name.to_string(),
            stack: view.stack.as_ref().map(ToString::to_string),
            size: view.size,
            services: view.services.iter().map(ToString::to_string).collect(),
            created: view.created.to_string(),
            updated: view.updated.to_string(),
        }
    }
}

pub fn table(files: &[FileView], now: Timestamp) -> Table {
    let mut table = Table::new(["NAME", "SIZE", "USED BY", "CHANGED"]);
    for file in files {
        let services: Vec<String> = file.services.iter().map(ToString::to_string).collect();
        table.row(vec![
            file.file.name.to_string().into(),
            Bytes(file.size).to_string().into(),
            if services.is_empty() { "-".to_owned() } else { services.join(",") }.into(),
            ago(now, file.updated).into(),
        ]);
    }
    table
}
