//! `FILE_CHECK`: the value in a tracked file.

use std::time::Duration;

use keepalived_conf::model::checker::File;
use probe::{Cause, Failure, Success, Weight};

/// Why the file's value takes the server down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FileFailure {
    /// Any value but 0 is down (or 0 is, with `reverse`).
    #[error("value {value}, expected {}", if *.reverse { "not 0" } else { "0" })]
    Value { value: i64, reverse: bool },
    /// Value times weight is at the lower limit.
    #[error("value {value} with weight {weight} forces a failure")]
    Bottom { value: i64, weight: i32 },
}

/// The server is down if value times weight is at or below this.
const LOWER_LIMIT: i64 = -(i32::MAX as i64);

/// Converts the file's value to a check result.
pub(crate) fn evaluate(check: &File, value: i64) -> Result<Success, Failure> {
    let &File { weight, reverse, .. } = check;
    let failed =
        |failure: FileFailure| Err(Failure::local(Cause::bad_response(&failure), Duration::ZERO));
    let success = Success::new(format!("value {value}"), Duration::ZERO);
    if weight == 0 {
        if (value == 0) == reverse {
            return failed(FileFailure::Value { value, reverse });
        }
        return Ok(success);
    }
    let product = value.saturating_mul(i64::from(weight));
    let product = if reverse { product.saturating_neg() } else { product };
    if product <= LOWER_LIMIT {
        return failed(FileFailure::Bottom { value, weight });
    }
    let contribution = product.min(i64::from(i32::MAX));
    Ok(Success { weight: (contribution != 0).then_some(Weight::Add(contribution)), ..success })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(weight: i32, reverse: bool, value: i64) -> String {
        let check = File { file: "f".into(), weight, reverse };
        match evaluate(&check, value) {
            Ok(success) => match success.weight {
                None => "up".to_owned(),
                Some(Weight::Add(add)) => format!("up {add:+}"),
                Some(Weight::Set(_)) => panic!("a file never sets a weight"),
            },
            Err(failure) => format!("down: {failure}"),
        }
    }

    #[test]
    fn without_weight_anything_but_zero_is_down() {
        assert_eq!(outcome(0, false, 0), "up");
        assert_eq!(outcome(0, false, 3), "down: value 3, expected 0");
        assert_eq!(outcome(0, true, 3), "up");
        assert_eq!(outcome(0, true, 0), "down: value 0, expected not 0");
    }

    #[test]
    fn the_value_is_multiplied_and_added() {
        assert_eq!(outcome(2, false, 3), "up +6");
        assert_eq!(outcome(2, true, 3), "up -6");
        assert_eq!(outcome(-2, false, 3), "up -6");
        assert_eq!(outcome(2, false, 0), "up");
    }

    #[test]
    fn products_stay_in_their_range() {
        assert_eq!(outcome(i32::MAX, false, i64::MAX), "up +2147483647");
        assert_eq!(outcome(1, false, -2_147_483_646), "up -2147483646");
        assert_eq!(
            outcome(1, false, -2_147_483_647),
            "down: value -2147483647 with weight 1 forces a failure"
        );
        assert!(outcome(i32::MAX, false, i64::MIN).starts_with("down"));
        assert!(outcome(i32::MIN, false, i64::MAX).starts_with("down"));
        assert_eq!(outcome(1, true, i64::MIN), "up +2147483647");
    }
}
