//! Links the binaries statically, because loading shared libraries takes half of their startup time.
//!
//! The unwinder, otherwise a shared library, is linked into everything that uses this crate. `roster-runtime` and
//! (through the agent's build script) the shim start with every container, so they also link the whole C library
//! statically. They do no host or user lookups through it, which a static C library could not do.
//!
//! `roster-load` uses this script too, because its containers have no other file.

use std::{
    env, fs, io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

const UNWINDER: &str = "libgcc_eh.a";
/// The shared libraries that rustc passes to the linker, each with the static library to substitute under that name.
const LIBRARIES: [(&str, &str); 7] = [
    ("libgcc_s.so", UNWINDER),
    ("libc.so", "libc.a"),
    ("libm.so", "libm.a"),
    ("libdl.so", "libdl.a"),
    ("librt.so", "librt.a"),
    ("libpthread.so", "libpthread.a"),
    ("libutil.so", "libutil.a"),
];

fn main() {
    // Cargo reruns a script that has changed. Naming any input stops it from doing so for every other file.
    println!("cargo::rerun-if-env-changed=CC");
    // With a different compiler, or without static libraries, fall back to dynamic linking.
    let Some(unwinder) = find(UNWINDER) else { return };
    let directory = link_directory("unwinder", &[(UNWINDER, unwinder)]).expect("links in cargo's own directory");
    println!("cargo::rustc-link-search=native={}", directory.display());
    println!("cargo::rustc-link-lib=static:+whole-archive,-bundle=gcc_eh");
    let found = LIBRARIES.map(|(name, library)| Some((name, find(library)?)));
    if let Some(found) = found.into_iter().collect::<Option<Vec<_>>>() {
        let directory = link_directory("static", &found).expect("links in cargo's own directory");
        // `-lgcc` provides the arithmetic helpers that the C library needs.
        let mut arguments = vec![format!("-L{}", directory.display()), "-static-pie".to_owned(), "-lgcc".to_owned()];
        // All relocations are read at every start; packed ones take a twentieth of the space.
        if glibc().is_some_and(|version| version >= (2, 36)) {
            arguments.push("-Wl,-z,pack-relative-relocs".to_owned());
        }
        let has_examples = Path::new("examples").is_dir();
        for argument in &arguments {
            println!("cargo::rustc-link-arg-bins={argument}");
            if has_examples {
                println!("cargo::rustc-link-arg-examples={argument}");
            }
        }
        println!("cargo::metadata=static={}", arguments.join("\t"));
    }
}

/// Creates a linker search directory with a symlink for each of the libraries.
fn link_directory(directory: &str, libraries: &[(&str, PathBuf)]) -> io::Result<PathBuf> {
    let directory = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets it")).join(directory);
    if directory.exists() {
        fs::remove_dir_all(&directory)?;
    }
    fs::create_dir_all(&directory)?;
    for (name, path) in libraries {
        symlink(path, directory.join(name))?;
    }
    Ok(directory)
}

/// Asks the C compiler for the path of a library.
fn find(library: &str) -> Option<PathBuf> {
    let text = stdout_of(Command::new("cc").arg(format!("-print-file-name={library}")))?;
    Path::new(&text).is_absolute().then(|| text.into())
}

/// The glibc version, parsed from output such as `glibc 2.36`.
fn glibc() -> Option<(u32, u32)> {
    let text = stdout_of(Command::new("getconf").arg("GNU_LIBC_VERSION"))?;
    let (major, minor) = text.strip_prefix("glibc ")?.split_once('.')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

fn stdout_of(command: &mut Command) -> Option<String> {
    let output = command.stderr(Stdio::null()).output().ok()?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
