//! Arguments of commands that the operator pastes into a POSIX shell.

use std::fmt::Display;

pub fn quote(value: impl Display) -> String {
    let value = value.to_string().replace(char::is_control, " ");
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:/=@".contains(&byte);
    if !value.is_empty() && value.bytes().all(is_plain) {
        return value;
    }
    format!("'{}'", value.replace('\'', r"'\''"))
}

/// ` --name VALUE` for each value.
pub fn flags(name: &str, values: impl IntoIterator<Item = impl Display>) -> String {
    let flag = |value: String| {
        let separator = if value.starts_with('-') { '=' } else { ' ' };
        format!(" --{name}{separator}{}", quote(value))
    };
    values.into_iter().map(|value| flag(value.to_string())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_value_stays_one_argument() {
        assert_eq!(flags("id", ["a-1", "it's $5", "-1", ""]), r" --id a-1 --id 'it'\''s $5' --id=-1 --id ''");
    }
}
