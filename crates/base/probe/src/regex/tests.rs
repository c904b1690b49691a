//! Tests for slow searches and for sharing compiled expressions.

use super::*;

fn regex(pattern: &str, options: &str) -> Pattern {
    Pattern {
        text: pattern.to_owned(),
        options: options.split_whitespace().map(str::to_owned).collect(),
        ..Pattern::default()
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("build runtime")
}

#[test]
fn slow_search_does_not_block_short_ones() {
    let expressions = Expressions::default();
    // Quadratic: seconds on a response of this size.
    let shared = expressions.get(&regex("(?=a)a.*z", ""));
    runtime().block_on(async {
        let text = || vec![b'a'; 60_000];
        let limit = Duration::from_millis(50);
        for _ in 0..THREADS {
            let slow = shared.search(text(), 0, limit).await;
            assert_eq!(slow, Err(SearchFailure::TooSlow));
        }
        // Those searches still run, so another cannot start. That is a local failure.
        let another = shared.search(text(), 0, limit).await;
        assert_eq!(another, Err(SearchFailure::Busy));
        // Short responses are searched at once.
        assert_eq!(shared.search(b"aaz".to_vec(), 0, limit).await, Ok(Some(0)));
    });
}

#[test]
fn long_response_is_searched_on_a_thread() {
    let expressions = Expressions::default();
    let shared = expressions.get(&regex("(?<=x)end$", ""));
    let mut text = vec![b'x'; 10_000];
    text.extend(b"end\n");
    let found = runtime().block_on(shared.search(text, 0, Duration::from_secs(60)));
    assert_eq!(found, Ok(Some(10_000)));
}

#[test]
fn equal_expressions_are_compiled_once() {
    let expressions = Expressions::default();
    let one = expressions.get(&regex("a", "caseless"));
    assert!(Rc::ptr_eq(&one, &expressions.get(&regex("a", "caseless"))));
    assert!(!Rc::ptr_eq(&one, &expressions.get(&regex("a", ""))));
}
