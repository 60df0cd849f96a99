//! Renders secrets and configs as tables and documents, never with their content.

use roster_model::{report::FileView, time::Timestamp, units::Bytes};
use roster_views::time::ago;

use super::table::Table;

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
