//! Validates a node configuration before a deployment has created its certificates and secrets.

use config::diagnostic::render;
use loader::input::Input;

use super::Verdict;
use crate::command::run;

pub(super) fn evaluate(Input { name, folder, text, .. }: &Input, optional_variables: &[String]) -> Verdict {
    let is_needed = |variable: &&String| {
        std::env::var_os(variable).is_none() && text.contains(&format!("${{{variable}}}"))
    };
    if let Some(variable) = optional_variables.iter().find(is_needed) {
        return Verdict {
            passed: true,
            message: format!("{name} was not verified, because {variable} is not set yet."),
        };
    }
    let warnings = run::parse_node_file(text, folder).and_then(|checked| {
        run::check_log(&checked.value.log).map_err(|error| vec![error])?;
        Ok(checked.warnings)
    });
    match warnings {
        Ok(warnings) => {
            Verdict { passed: true, message: format!("{}Verified: {name}.", render(name, text, &warnings)) }
        }
        Err(errors) => Verdict { passed: false, message: render(name, text, &errors).trim_end().to_owned() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_typo_fails_but_missing_certificates_and_optional_variables_do_not() {
        let passes = |setting: &str| {
            let text = format!(
                "name: a\ndata: d\nhttp: {{listen: '127.0.0.1:1'}}\n{setting}\n\
                 cluster: {{listen: '127.0.0.1:2', tls: {{ca: none, certificate: none, key: none}}}}"
            );
            let input =
                Input { name: "node.yaml".to_owned(), folder: "/".into(), text, warnings: String::new() };
            evaluate(&input, &["CREATED_LATER".to_owned()]).passed
        };
        assert!(passes("zone: west") && passes("zone: ${CREATED_LATER}"));
        assert!(!passes("zoen: west") && !passes("zone: ${NEVER_CREATED}"));
    }
}
