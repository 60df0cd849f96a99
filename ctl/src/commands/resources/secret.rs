//! `secret ls|create|rm`, and the same subcommands of `config`.

use std::{
    io::{self, Read},
    path::Path,
};

use roster_client::{ConnectOptions, all, now};
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
};
use roster_model::{
    report::FileView,
    spec::{FileKind, MAX_FILE},
};
use roster_proto::wire;
use roster_views::file::FileDocument;

use crate::{
    cli::{CreateKept, Kept},
    console::listing::print_listing,
    render::files,
};

pub(crate) async fn run(kind: FileKind, args: Kept, options: &ConnectOptions) -> Result<Outcome, Error> {
    let wire_kind = wire::FileKind::from(kind).into();
    match args {
        Kept::Ls(listing) => {
            let request = wire::ListFilesRequest { kind: wire_kind };
            let found: Vec<FileView> =
                all(roster_client::files(options).await?.list(request).await?.into_inner().files)?;
            print_listing(&listing, found, |file| FileDocument::from(file), |all, _| files::table(all, now()))?;
        }
        Kept::Create(CreateKept { name, file, replace }) => {
            let content = content(kind, &file)?.into();
            let request =
                wire::CreateFileRequest { kind: wire_kind, name: name.clone(), content, replace, ..Default::default() };
            roster_client::files(options).await?.create(request).await?;
            write_out(&format!("{name}\n"))?;
        }
        Kept::Rm { names } => {
            let request = wire::RemoveFilesRequest { kind: wire_kind, names: names.clone() };
            roster_client::files(options).await?.remove(request).await?;
            write_out(&names.iter().map(|name| format!("removed {name}\n")).collect::<String>())?;
        }
    }
    Ok(Outcome::Done)
}

fn content(kind: FileKind, path: &Path) -> Result<Vec<u8>, Error> {
    let read = |from: &mut dyn Read| {
        let mut bytes = Vec::new();
        from.take(MAX_FILE as u64 + 1).read_to_end(&mut bytes).map(|_| bytes)
    };
    let bytes = match path == Path::new("-") {
        true => read(&mut io::stdin().lock()),
        false => std::fs::File::open(path).and_then(|mut file| read(&mut file)),
    };
    let bytes = bytes.map_err(|error| Error::io(format!("cannot read {}", path.display()), error))?;
    if bytes.len() > MAX_FILE {
        let text = format!(
            "{} is larger than {} MiB, the maximum size of a {}: keep large files in an image or a volume",
            path.display(),
            MAX_FILE >> 20,
            kind.as_str()
        );
        return Err(Error::Usage(text));
    }
    Ok(bytes)
}
