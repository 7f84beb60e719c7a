//! Runs the library's parser within bounds, and locates its errors.

use std::thread;

use cel::common::ast::SourceInfo;
use cel::{Env, IdedExpr, ParseError};

use crate::CompileError;

const SOURCE_BYTES_MAX: usize = 2 << 10;
pub(crate) const DEPTH_MAX: u16 = 32;
/// Without optimization, the parser needs more than 100 KiB for each level of nesting.
const STACK_BYTES: usize = 16 << 20;

pub(crate) fn parse(source: &str) -> Result<(IdedExpr, SourceInfo), CompileError> {
    if source.len() > SOURCE_BYTES_MAX {
        let message =
            format!("the expression has {} bytes, and the limit is {SOURCE_BYTES_MAX}", source.len());
        return Err(CompileError::new(0, message).with_help("split it into several rules"));
    }

    // The thread only provides a stack. It is joined at once, so it need not go through `World`.
    thread::scope(|scope| {
        match thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, || run_parser(source)) {
            Ok(parser) => parser.join().unwrap_or_else(|_| Err(CompileError::new(0, "syntax error"))),
            // A node that is short of threads must still accept what the other nodes accept.
            Err(_) => run_parser(source),
        }
    })
}

fn run_parser(source: &str) -> Result<(IdedExpr, SourceInfo), CompileError> {
    // An empty environment has no macros, so `has` and `all` reach the checker as they were written.
    let parser = Env::default().parser().max_recursion_depth(DEPTH_MAX).error_recovery_limit(1);
    parser.parse_with_source_info(source).map_err(|failed| {
        match failed.errors.iter().find(|error| error.pos.0 > 0) {
            // The library's errors have no kinds.
            Some(error) if error.msg.contains("Recursion limit") => too_deep(0),
            Some(error) => syntax_error(source, error),
            None => CompileError::new(0, "syntax error"),
        }
    })
}

pub(crate) fn too_deep(offset: usize) -> CompileError {
    CompileError::new(offset, format!("the expression is nested more than {DEPTH_MAX} levels deep"))
}

fn syntax_error(source: &str, error: &ParseError) -> CompileError {
    let (line, column) = error.pos;
    let line_start: usize = source.split_inclusive('\n').take(line as usize - 1).map(str::len).sum();
    let before: usize =
        source[line_start..].chars().take(column.max(1) as usize - 1).map(char::len_utf8).sum();
    let offset = line_start + before;

    // The list of expected tokens has the grammar's internal names.
    let reason =
        error.msg.trim_start_matches("Syntax error: ").split(" expecting {").next().unwrap_or_default();
    let rest = &source[offset..];
    let reason = if rest.is_empty() { "the expression is incomplete" } else { reason };
    let error = CompileError::new(offset, format!("syntax error: {}", reason.replace('\n', " ")));

    if rest.starts_with(['\'', '"']) && rest.contains('\\') {
        error.with_help(
            r"a backslash starts an escape; write a regular expression as a raw string: `r'^\d+$'`",
        )
    } else if rest.starts_with(['=', '&', '|'])
        || ["and ", "or ", "not "].iter().any(|word| rest.starts_with(word))
    {
        error.with_help("the operators are written `==`, `!=`, `&&`, `||` and `!`")
    } else {
        error
    }
}
