//! Tests of the parser of the application's lines.

use super::*;

const RUN: Fence = Fence(7);

fn read_all(text: &str, bytes_max: usize) -> Vec<Result<Line, String>> {
    let mut input = text.as_bytes();
    std::iter::from_fn(|| read_line(&mut input, bytes_max)).collect()
}

fn line(keys: &str) -> Result<Line, String> {
    parse(format!(r#"{{"run":"7",{keys}}}"#).as_bytes())
}

fn failed(message: &str, next: NextStep) -> Outcome {
    Err(AppError { message: message.into(), next, causes: Vec::new() })
}

fn action(keys: &str) -> Action {
    match line(&format!(r#""ask":1,{keys}"#)) {
        Ok(Line::Request(RUN, AskId(1), request)) => request.action,
        other => panic!("{keys}: {other:?}"),
    }
}

#[test]
fn values_are_taken_as_given() {
    for value in ["null", "0", "false", "[]", "{}", "1.10", r#"{"z":1, "a":1e999}"#] {
        let bytes = Bytes::from(value);
        let result = line(&format!(r#""result":{value}"#));
        assert_eq!(result, Ok(Line::RunEnd(RUN, Ok(bytes.clone()))));
        let save = line(&format!(r#""ask":1,"save":{value}"#));
        assert_eq!(save, Ok(Line::StepEnd(RUN, AskId(1), Ok(bytes.clone()))));
        assert_eq!(action(&format!(r#""cursor":"c","save":{value}"#)), Action::SaveCursor(bytes));
    }
    assert_eq!(line(r#""result":"""#), Ok(Line::RunEnd(RUN, Ok(Bytes::new()))));
    assert_eq!(line(r#""result":"\u00e9\n""#), Ok(Line::RunEnd(RUN, Ok("é\n".into()))));
    assert_eq!(line(r#""ask":1,"save":"""#), Ok(Line::StepEnd(RUN, AskId(1), Ok(r#""""#.into()))));
    assert_eq!(action(r#""sleep":"s","timeout":0"#), Action::Sleep(Duration::ZERO));
}

#[test]
fn other_empty_values_are_absent() {
    let unset = r#""ask":0,"final":false,"retry_after_ms":0,"log":"","progress":0.0,"step":null,
        "cause":0,"jobs":null,"drain":false,"timeout":"""#;
    let success = line(&format!(r#""result":"","error":"",{unset}"#));
    assert_eq!(success, Ok(Line::RunEnd(RUN, Ok(Bytes::new()))));
    let failure = line(&format!(r#""result":"","error":"boom",{unset}"#));
    assert_eq!(failure, Ok(Line::RunEnd(RUN, failed("boom", NextStep::Usual))));
    assert_eq!(line(r#""log":"""#), Ok(Line::Empty));
    assert_eq!(line(r#""progress":0,"note":"a""#), Ok(Line::Progress(RUN, 0, "a".into())));
    assert_eq!(line(r#""progress":33.3"#), Ok(Line::Progress(RUN, 33, String::new())));
}

#[test]
fn error_says_what_happens_next() {
    let next = |keys: &str| match line(&format!(r#""error":"e",{keys}"#)) {
        Ok(Line::RunEnd(RUN, Err(error))) => (error.next, error.causes),
        other => panic!("{keys}: {other:?}"),
    };
    assert_eq!(next(r#""final":true,"cause":3"#), (NextStep::Final, vec![AskId(3)]));
    let delayed = next(r#""retry_after_ms":5,"cause":[3,4]"#);
    assert_eq!(delayed, (NextStep::RetryAfter(5), vec![AskId(3), AskId(4)]));
    assert_eq!(next(r#""retry_after_ms":5,"hold_group":true"#).0, NextStep::HoldGroup(5));
    assert_eq!(next(r#""retry_after_ms":99999999999"#).0, NextStep::Usual);
}

#[test]
fn computed_values_do_not_end_the_worker() {
    assert_eq!(line(r#""log":"cut \ud83d""#), Ok(Line::Log(RUN, "cut \u{fffd}".into())));
    let end = |keys| match line(keys) {
        Ok(Line::RunEnd(RUN, Err(error))) => (error.message, error.next),
        other => panic!("{keys}: {other:?}"),
    };
    assert_eq!(end(r#""error":"\udcff""#), ("\u{fffd}".into(), NextStep::Usual));
    assert_eq!(end(r#""result":"\ud83d""#).1, NextStep::Final);
    assert_eq!(end(r#""error":"e","retry_after_ms":1499.5"#).1, NextStep::RetryAfter(1500));
    assert_eq!(end(r#""error":"e","retry_after_ms":-1"#).1, NextStep::Usual);
    assert_eq!(
        end(r#""error":"e","retry_after_ms":0,"hold_group":true"#).1,
        NextStep::HoldGroup(1)
    );
    assert_eq!(action(r#""step":"a\ud83d""#), Action::Step);
    assert_eq!(end(r#""error":"e","retry_after_ms":0.0"#).1, NextStep::Usual);
    for timeout in ["5", r#""soon""#, r#""""#, "null"] {
        assert!(matches!(
            action(&format!(r#""sleep":"s","timeout":{timeout}"#)),
            Action::Invalid(_)
        ));
    }
    assert_eq!(action(r#""step":"""#), Action::Step);
    assert_eq!(action(r#""sleep":"s","timeout":"-1h0m5.5s""#), Action::Sleep(Duration::ZERO));
}

#[test]
fn call_has_one_child_or_a_list() {
    let call = |keys: &str| {
        let action = action(&format!(r#""call":"c","timeout":"1s",{keys}"#));
        let Action::Call { children, shape, .. } = action else { panic!("{keys}: {action:?}") };
        (children.join("|"), shape)
    };
    assert_eq!(call(r#""job":{"payload":1.0}"#), (r#"{"payload":1.0}"#.into(), Shape::One));
    assert_eq!(call(r#""jobs":[ ]"#), (String::new(), Shape::All));
    let settled = call(r#""jobs":[{"a":1}, {}],"settled":true"#);
    assert_eq!(settled, (r#"{"a":1}|{}"#.into(), Shape::Settled));
}

#[test]
fn unclear_lines_are_rejected() {
    for (keys, why) in [
        (r#""output":"x""#, "unknown field `output`"),
        (r#""result":1,"result":2"#, "duplicate field"),
        (r#""result":"x","error":"e""#, "cannot have `error`"),
        (r#""result":"","log":"x""#, "cannot have `log`"),
        (r#""result":"x","final":true"#, "cannot have `final`"),
        (r#""error":"""#, "expected one of"),
        (r#""error":"","log":"""#, "expected one of"),
        (r#""error":"e","final":true,"retry_after_ms":1"#, "conflict"),
        (r#""error":5"#, "error: invalid type"),
        (r#""step":"s""#, "needs an `ask`"),
        (r#""ask":1,"wait_for":"w""#, "needs `timeout`"),
        (r#""ask":1,"call":"c","timeout":"1s""#, "either `job`"),
        (r#""drain":true"#, "cannot have `run`"),
        (r#""result":1}{"a":1"#, "trailing characters"),
    ] {
        assert!(line(keys).is_err_and(|it| it.contains(why)), "{keys}: {:?}", line(keys));
    }
    for text in [r#"{"result":1}"#, r#"{"run":7,"result":1}"#, r#"{"run":"7"}"#, "{}", r#"["7"]"#] {
        assert!(parse(text.as_bytes()).is_err(), "{text}");
    }
    assert!(parse(b"{\"run\":\"7\",\"result\":\"\xff\"}").is_err());
}

#[test]
fn line_endings_and_a_byte_order_mark_do_not_matter() {
    let lines = read_all("\u{feff}{\"drain\":true}\r\n\r\n{\"drain\":true}", 100);
    assert_eq!(lines, [Ok(Line::Drain), Ok(Line::Empty), Ok(Line::Drain)]);
}

#[test]
fn unfinished_last_line_is_no_answer() {
    for bytes_max in [20, 100] {
        assert_eq!(read_all(r#"{"run":"7","result":"half of a res"#, bytes_max), []);
    }
}

#[test]
fn oversized_line_concerns_only_its_job() {
    let big = format!("\"{}\"", "x".repeat(200));
    let read = |keys: &str| {
        let text = format!("{{{},\"run\":\"7\"}}\n{{\"drain\":true}}\n", keys.replace("BIG", &big));
        let [first, next] = read_all(&text, 100).try_into().unwrap();
        assert_eq!(next, Ok(Line::Drain));
        first
    };
    let why = |key| format!("the line with `{key}` exceeds 100 bytes");
    let result = read(r#""log":"","result":BIG"#);
    assert_eq!(result, Ok(Line::RunEnd(RUN, failed(&why("result"), NextStep::Final))));
    let save = read(r#""save":[BIG],"ask":2"#);
    assert_eq!(save, Ok(Line::StepEnd(RUN, AskId(2), failed(&why("save"), NextStep::Final))));
    assert!(matches!(read(r#""error":"","log":BIG"#), Ok(Line::Log(RUN, _))));
    assert!(matches!(read(r#""save":BIG,"ask":2,"cursor":"c""#), Ok(Line::Request(..))));
    assert_eq!(
        read(r#""submit":{"a":BIG},"ask":2"#),
        Ok(Line::Submit(AskId(2), Err(why("submit"))))
    );
    assert_eq!(read(r#""step":BIG"#), Err(why("step")));

    let exact = format!("{{\"run\":\"7\",\"result\":{big}}}\n");
    let is_kept = |max| matches!(read_all(&exact, max)[..], [Ok(Line::RunEnd(RUN, Ok(_)))]);
    assert!(is_kept(exact.len() - 1) && !is_kept(exact.len() - 2));
}
