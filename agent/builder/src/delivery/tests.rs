use std::os::unix::fs::{MetadataExt, PermissionsExt};

use super::*;

fn entry(path: &str, mode: u32, text: &str) -> ContextFile {
    let digest = Digest::of(text.as_bytes()).as_bytes().to_vec().into();
    ContextFile {
        path: path.as_bytes().to_vec().into(),
        mode,
        modified: 7,
        size: text.len() as u64,
        digest,
        ..Default::default()
    }
}

fn file(path: &str, text: &str) -> ContextFile {
    entry(path, 0o100_644, text)
}

fn directory(path: &str) -> ContextFile {
    ContextFile { size: 0, digest: Bytes::new(), ..entry(path, 0o040_750, "") }
}

fn link(path: &str, to: &str) -> ContextFile {
    ContextFile { link: to.as_bytes().to_vec().into(), ..entry(path, 0o120_777, "") }
}

/// Returns the indexes of the files that had to be uploaded, and the context's directory.
fn deliver(contexts: &Path, files: &[ContextFile], bytes: &str) -> Result<(Vec<u32>, PathBuf), BuildError> {
    let list: Vec<u8> = files.iter().flat_map(|file| file.encode_length_delimited_to_vec()).collect();
    let (digest, aside) = (Digest::of(&list), contexts.join(".new"));
    let delivery = Delivery::begin(contexts, digest, &aside, &mut &list[..])?;
    delivery.fill(&delivery.missing, &mut bytes.as_bytes())?;
    let dir = delivery.finish(contexts, digest).unwrap();
    Ok((delivery.missing.clone(), dir))
}

#[test]
fn only_what_changed_is_sent_again() {
    let contexts = tempfile::tempdir().unwrap();
    let mut files =
        vec![directory("a"), directory("a/b"), file("a/b/one", "1"), file("a/two", "22"), link("z", "a/two")];
    let (sent, first) = deliver(contexts.path(), &files, "122").unwrap();
    assert_eq!(sent, [2, 3]);
    assert_eq!(fs::read_to_string(first.join("z")).unwrap(), "22");
    let looks = |path: &Path| path.symlink_metadata().map(|it| (it.permissions().mode(), it.mtime())).unwrap();
    assert_eq!((looks(&first.join("a")), looks(&first.join("a/b/one"))), ((0o040_750, 7), (0o100_644, 7)));

    // One file has new content, one has moved, and one has a different mode.
    files[2] = file("a/b/one", "three");
    files.push(file("moved", "1"));
    files.push(entry("run", 0o100_755, "22"));
    let (sent, second) = deliver(contexts.path(), &files, "three").unwrap();
    assert_eq!(sent, [2]);
    let text = |name: &str| fs::read_to_string(second.join(name)).unwrap();
    assert_eq!([text("a/b/one"), text("moved"), text("run")], ["three", "1", "22"]);
    assert_eq!(looks(&second.join("run")).0, 0o100_755);
    assert_eq!(looks(&first.join("a/two")).0, 0o100_644, "that of the earlier context stays as it was");
    let number = |path: PathBuf| path.metadata().unwrap().ino();
    assert_eq!(number(first.join("a/two")), number(second.join("a/two")), "nothing was written for it");
}

#[test]
fn identical_files_are_not_hard_linked() {
    let contexts = tempfile::tempdir().unwrap();
    let mut files = vec![file("a", ""), file("b", ""), file("c", "1")];
    let own = |dir: &Path| {
        let numbers = ["a", "b"].map(|name| dir.join(name).metadata().unwrap().ino());
        assert_ne!(numbers[0], numbers[1]);
    };
    own(&deliver(contexts.path(), &files, "1").unwrap().1);
    for number in 2..5 {
        // Other contexts are built in between, as with a Compose file that has several services.
        deliver(contexts.path(), &[file("other", &number.to_string())], &number.to_string()).unwrap();
        files.push(file(&format!("b{number}"), ""));
        files[2] = file("c", &format!("{number}!"));
        let (sent, dir) = deliver(contexts.path(), &files, &format!("{number}!")).unwrap();
        assert_eq!(sent, [2]);
        own(&dir);
    }
}

#[test]
fn what_is_not_as_it_was_announced_is_refused() {
    let outside = tempfile::tempdir().unwrap();
    let contexts = outside.path().join("contexts");
    fs::create_dir(&contexts).unwrap();
    for (files, bytes, words) in [
        (vec![file("a", "1")], "2", "a changed while it was sent: build again"),
        (vec![file("a", "11")], "1", "a changed while it was sent: build again"),
        (vec![file("../a", "1")], "1", "cannot store ../a"),
        (vec![file("/a", "1")], "1", "cannot store /a"),
        (vec![file("", "1")], "1", "cannot store "),
        (vec![file("a", "1"), file("a", "1")], "11", "cannot store a: File exists"),
        (vec![entry("a", 0o020_644, "")], "", "cannot store a"),
    ] {
        let problem = deliver(&contexts, &files, bytes).unwrap_err().to_string();
        assert!(problem.starts_with(words), "{problem}");
        assert_eq!(fs::read_dir(&contexts).unwrap().count(), 0, "nothing stays of it");
    }
    // Symlinks resolve within the context.
    deliver(&contexts, &[link("up", "../../.."), file("up/a", "1")], "1").unwrap();
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 1);
    let error = Delivery::begin(&contexts, Digest::of(b"x"), &contexts.join("y"), &mut &b""[..]).unwrap_err();
    assert!(matches!(error, BuildError::ListMismatch), "{error}");
}

#[test]
fn the_content_digest_takes_large_files_from_the_list() {
    let contexts = tempfile::tempdir().unwrap();
    let digest = |dir: &Path, is_context| {
        let files = crate::tree::Files { layers: vec![dir.to_owned()], digest: Digest::of(b""), is_context };
        crate::content::digest(&files, &Tree::open(dir).unwrap(), &["/".into()], &Default::default(), false).unwrap()
    };
    let [first, edited] = ["a", "b"].map(|letter| {
        let text = letter.repeat(1 << 20);
        deliver(contexts.path(), &[file("large", &text)], &text).unwrap().1
    });
    let expected = digest(&first, false);
    assert_eq!(digest(&first, true), expected, "a stage with the same files has the same digest");
    assert_ne!(digest(&edited, true), expected, "the edit has kept the size and the time");
    // Nothing writes to a context's files. Doing so here shows whether the file is read.
    fs::write(first.join("large"), "c".repeat(1 << 20)).unwrap();
    assert_eq!(digest(&first, true), expected);
    assert_ne!(digest(&first, false), expected);
}
