mod expansion;
mod golden;
mod ignoring;
mod steps;
mod wrong;
