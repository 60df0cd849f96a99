//! `roster-probe`: see the library of that name. The binary belongs to this package for the same reason as the shim's.

fn main() -> std::process::ExitCode {
    roster_probe::main()
}
