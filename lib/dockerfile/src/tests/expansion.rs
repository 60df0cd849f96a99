use std::collections::BTreeMap;

use proptest::prelude::*;

use crate::{budget::Budget, expand::Expander};

fn expand(text: &str) -> Result<String, String> {
    let variables = [("A", "one"), ("EMPTY", ""), ("PATHS", "/usr/local/lib.so.1"), ("U_2", "two")];
    let variables: BTreeMap<String, String> = variables.map(|(name, value)| (name.into(), value.into())).into();
    Expander { escape: '\\', variables: &variables, budget: &Budget::default() }
        .word(text)
        .map_err(|error| error.to_string())
}

#[test]
fn variables_and_quotes_are_replaced_as_buildkit_does() {
    for (text, expected) in [
        ("plain", "plain"),
        ("$A", "one"),
        ("${A}", "one"),
        ("$A.b", "one.b"),
        ("$U_2-x", "two-x"),
        ("x$NONE", "x"),
        ("$", "$"),
        ("a$/b", "a$/b"),
        (r"\$A", "$A"),
        (r"'$A'", "$A"),
        ("\"$A b\"", "one b"),
        (r#""\"x\"""#, "\"x\""),
        (r#""a\nb""#, r"a\nb"),
        (r"a\ b", "a b"),
        ("${NONE:-x}", "x"),
        ("${EMPTY:-x}", "x"),
        ("${EMPTY-x}", ""),
        ("${NONE-x}", "x"),
        ("${A:+x}", "x"),
        ("${EMPTY:+x}", ""),
        ("${EMPTY+x}", "x"),
        ("${NONE:-${A}}", "one"),
        ("${NONE:-a $A}", "a one"),
        ("${A:?gone}", "one"),
        ("${PATHS#*/}", "usr/local/lib.so.1"),
        ("${PATHS##*/}", "lib.so.1"),
        ("${PATHS%.*}", "/usr/local/lib.so"),
        ("${PATHS%%.*}", "/usr/local/lib"),
        ("${PATHS/l/L}", "/usr/Local/lib.so.1"),
        ("${PATHS//l/L}", "/usr/LocaL/Lib.so.1"),
        ("${PATHS/l*l/?}", "/usr/?ib.so.1"),
        ("${PATHS//.?/}", "/usr/local/libo"),
        ("${A#x}${A%%x}${A#*}${A%%*}", "oneoneone"),
        ("$1", ""),
        ("ä$A", "äone"),
    ] {
        assert_eq!(expand(text).as_deref(), Ok(expected), "{text}");
    }
}

#[test]
fn what_cannot_be_expanded_is_refused() {
    for (text, expected) in [
        ("'a", "the quote ' is not closed"),
        ("\"a", "the quote \" is not closed"),
        ("${A", "} is missing after ${"),
        ("${A:-x", "} is missing"),
        ("${}", "needs the name"),
        ("${A!x}", "write ${A}"),
        ("${NONE:?must be set}", "NONE: must be set"),
        ("${EMPTY:?}", "EMPTY has no value"),
    ] {
        let error = expand(text).expect_err(text);
        assert!(error.contains(expected), "{text}: {error}");
    }
}

proptest! {
    #[test]
    fn no_text_makes_it_panic(text in "[$a{}:?+#%/*'\"\\\\ -]{0,24}") {
        _ = expand(&text);
    }
}
