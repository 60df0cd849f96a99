//! Links the shim and the probe in the same way as `roster-runtime`: see `runtime/build.rs`.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let Ok(arguments) = std::env::var("DEP_ROSTER_RUNTIME_STATIC") else { return };
    for argument in arguments.split('\t') {
        println!("cargo::rustc-link-arg-bin=roster-shim={argument}");
        println!("cargo::rustc-link-arg-bin=roster-probe={argument}");
    }
}
