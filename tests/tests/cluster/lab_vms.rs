//! What happens to VMs in a lab: new addresses, long breaks, wrong clocks, snapshots and cold starts.

/// Declares two tests for each function, which takes the number of controllers.
macro_rules! with_one_and_three_controllers {
    ($($test:ident),+ $(,)?) => {$(
        mod $test {
            #[test]
            #[ignore = "needs root"]
            fn one_controller() {
                super::$test(1);
            }

            #[test]
            #[ignore = "needs root"]
            fn three_controllers() {
                super::$test(3);
            }
        }
    )+};
}

mod addresses;
mod backups;
mod clocks;
mod cold_start;
mod commands;
mod shop;
mod snapshots;
