//! The file formats for importing and exporting tenant records, which the cluster stores outside the gateway
//! configuration.

mod table;

use std::collections::BTreeMap;
use std::fmt::Write;

use crate::check::check;
use crate::configuration::PartialConfiguration;
use crate::diagnostic::{Checked, Diagnostic, Parsed, conclude};
use crate::findings::Findings;
use crate::gateway::GatewayConfiguration;
use crate::ids::QuotaName;
use crate::quota::Tenant;
use crate::reader::{ConfigValue, Diagnostics};
use crate::section::Section;
use crate::yaml::{self, Node, Value};

/// The most tenants in one file, which is as many as a cluster holds.
pub const FILE_TENANTS_MAX: usize = 1_000_000;

/// The content of a YAML or CSV file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TenantFile {
    pub tenants: Vec<Tenant>,
    /// `None` for YAML, whose entries are complete records.
    pub columns: Option<Columns>,
    /// The settings that a YAML entry sets to `null`, by tenant ID.
    pub nulls: BTreeMap<String, Columns>,
}

/// Some of a tenant's settings, such as those for which a CSV file has a column.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Columns {
    pub has_plan: bool,
    pub has_billing_anchor: bool,
    pub quotas: Vec<QuotaName>,
}

/// Parses a file that contains only a `tenants` section. Plans and quotas are looked up in the active
/// `configuration`.
///
/// # Errors
/// The errors in file order, or a single syntax error.
pub fn parse(text: &str, configuration: &GatewayConfiguration) -> Parsed<Vec<Tenant>> {
    let tree = yaml::read_all(text).map_err(|diagnostic| vec![diagnostic])?;
    read(&tree, configuration, Diagnostics::default())
}

/// As [`parse`], for an import, in which `null` removes a setting.
///
/// # Errors
/// As for [`parse`].
pub fn parse_import(text: &str, configuration: &GatewayConfiguration) -> Parsed<TenantFile> {
    let mut tree = yaml::read_all(text).map_err(|diagnostic| vec![diagnostic])?;
    let nulls = take_nulls(&mut tree);
    let Checked { value: tenants, warnings } = read(&tree, configuration, Diagnostics::default())?;
    Ok(Checked { value: TenantFile { tenants, columns: None, nulls }, warnings })
}

/// As [`parse_import`], but also accepts CSV with a header row. The format is detected from the content, which may
/// come from a pipe.
///
/// # Errors
/// As for [`parse`].
pub fn parse_yaml_or_csv(text: &str, configuration: &GatewayConfiguration) -> Parsed<TenantFile> {
    let mut diagnostics = Diagnostics::default();
    let content = match table::find(text) {
        Some(table) => table::read(&table, configuration, &mut diagnostics.list)
            .map(|(tree, columns)| (tree, Some(columns))),
        None => yaml::read_list(text).map(|tree| (tree, None)),
    };
    let (mut tree, columns) = content.map_err(|diagnostic| vec![diagnostic])?;
    let Value::Map(sections) = &mut tree.value else {
        let expected = "YAML with a `tenants` section, or CSV with a header row such as `tenant,plan`";
        return Err(vec![Diagnostic::error(tree.position, "", tree.value.describe(), expected)]);
    };

    // The JSON output of `tenant list` has this section.
    if let Some(index) = sections.iter().position(|(key, _)| key.text == "statuses") {
        diagnostics.list.push(Diagnostic::warning(
            sections.remove(index).0.position,
            "",
            "Suspensions, scheduled changes and ignored limits are not imported.",
            "existing ones stay; on another cluster, use `tenant suspend` and `tenant set --at`",
        ));
    }

    let nulls = take_nulls(&mut tree);
    let Checked { value: tenants, warnings } = read(&tree, configuration, diagnostics)?;
    Ok(Checked { value: TenantFile { tenants, columns, nulls }, warnings })
}

/// Finds the settings that are `null`, and removes such limits from the tree. An empty value is no `null`, because
/// a template leaves one for a missing variable.
fn take_nulls(tree: &mut Node) -> BTreeMap<String, Columns> {
    let is_null = |node: &Node| matches!(node.value, Value::Null) && node.literal.is_some();
    let mut nulls = BTreeMap::new();
    let Some(Node { value: Value::Map(entries), .. }) = tree.get_mut("tenants") else { return nulls };

    for (id, entry) in entries {
        let mut named = Columns {
            has_plan: entry.get("plan").is_some_and(is_null),
            has_billing_anchor: entry.get("billing_anchor").is_some_and(is_null),
            quotas: Vec::new(),
        };
        if let Some(Node { value: Value::Map(limits), .. }) = entry.get_mut("limits") {
            limits.retain(|(quota, limit)| {
                if is_null(limit)
                    && let Ok(quota) = QuotaName::parse(&quota.text)
                {
                    named.quotas.push(quota);
                    return false;
                }
                true
            });
        }
        if named != Columns::default() {
            nulls.insert(id.text.clone(), named);
        }
    }
    nulls
}

/// Whether `text` is a file for [`parse_yaml_or_csv`], and not a gateway configuration.
pub fn is_list(text: &str) -> bool {
    match yaml::read_all(text).map(|tree| tree.value) {
        Ok(Value::Map(entries)) => matches!(entries.as_slice(), [(key, _)] if key.text == "tenants"),
        // Broken YAML can have a line that looks like a header row.
        _ => !text.contains(": ") && table::find(text).is_some(),
    }
}

fn read(
    tree: &Node,
    configuration: &GatewayConfiguration,
    mut diagnostics: Diagnostics,
) -> Parsed<Vec<Tenant>> {
    let partial =
        PartialConfiguration::with_tenants_of(configuration, &ConfigValue::root(tree), &mut diagnostics);
    let Diagnostics { list: mut diagnostics, left_out, .. } = diagnostics;
    let mut findings = Findings::in_file(tree, left_out);
    check(&partial, &mut findings);
    // The other sections were validated when they were applied.
    let about_tenants =
        findings.finish().into_iter().filter(|diagnostic| diagnostic.path.starts_with("tenants"));
    diagnostics.extend(about_tenants);
    let tenants = partial.tenants.into_iter().map(|tenant| Tenant::complete(tenant).ok());
    conclude(diagnostics, tenants.collect())
}

/// Writes tenants in the format of [`parse`], one per line.
pub fn write<'a>(tenants: impl IntoIterator<Item = &'a Tenant>) -> String {
    let mut text = "tenants:\n".to_owned();
    for tenant in tenants {
        let plan = tenant.plan.iter().map(|plan| format!("plan: {plan}"));
        let limits = tenant.limits.iter().map(|(quota, limit)| format!("{quota}: {limit}"));
        let limits = limits.collect::<Vec<_>>().join(", ");
        let limits = (!limits.is_empty()).then(|| format!("limits: {{{limits}}}"));
        let anchor = tenant.billing_anchor.map(|anchor| format!("billing_anchor: {anchor}"));
        let keys = plan.chain(limits).chain(anchor).collect::<Vec<_>>().join(", ");
        // Writing to a string does not fail.
        let _ = writeln!(text, "  {}: {{{keys}}}", serde_json::json!(tenant.id.as_str()));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gateway;

    const GATEWAY: &str = "upstreams: {a: {endpoints: \"http://127.0.0.1:1\"}}
quotas: {per-tenant: {key: tenant, limit: 10/s}, all: {key: all, limit: 10/s},
  monthly: {key: tenant, limit: 10, period: month}, spend: {key: tenant, unit: EUR, limit: 5, period: day}}
plans: {gold: {limits: {per-tenant: 100/s}}}
routes: [{name: a, match: {path: /}, upstream: a, access: public, quotas: [all]}]
";

    fn parse(text: &str) -> Parsed<Vec<Tenant>> {
        super::parse(text, &gateway::parse(GATEWAY).expect("a good one").value)
    }

    #[test]
    fn tenants_round_trip() {
        let text = "tenants:
  \"acme\": {plan: gold, limits: {per-tenant: {rate: 5/s, burst: 9}}}
  \"a:{b}\": {limits: {per-tenant: {at_most: 10 in any 1h}}}
  \"b\": {limits: {monthly: unlimited, per-tenant: 1/s, spend: 0.25}, billing_anchor: 2026-01-31}
  \"null\": {}
";
        let read = parse(text).expect("good tenants").value;
        assert_eq!(read.len(), 4);
        let written = write(&read);
        assert_eq!(parse(&written).expect("good tenants").value, read);
        assert!(text.lines().all(|line| written.contains(line)), "{written}");
    }

    /// The tenants as YAML or the errors, and the warnings.
    fn import(text: &str) -> (String, String) {
        let render = |diagnostics: &[Diagnostic]| crate::diagnostic::render("t.csv", text, diagnostics);
        match parse_yaml_or_csv(text, &gateway::parse(GATEWAY).expect("valid").value) {
            Ok(checked) => (write(&checked.value.tenants), render(&checked.warnings)),
            Err(errors) => (render(&errors), String::new()),
        }
    }

    #[test]
    fn csv_is_read_however_it_was_exported() {
        let expected = "tenants:\n  \"007\": {limits: {per-tenant: 5/min}}\n  \"Initech\": {plan: gold}\n";
        for text in [
            "tenant,plan,per-tenant\nInitech,gold,\n007,,5/min\n",
            "sep=;\r\nTenant ID;Plan;Per Tenant;\r\nInitech;Gold;;\r\n\r\n007;;5/minute;\r\n;;;\r\n",
            "# Exported today\n\nlimits.per-tenant\tplan\tid\n\tgold\tInitech\n5/min\t\t007",
            "\"tenant\", \"plan\", \"per-tenant\"\n\"Initech\", \"gold\"\n\"007\", \"\", \"5/min\"\n",
            "tenant|plan|per-tenant\nInitech | GOLD |\n007||{rate: 5/min, burst: 5}\n",
            expected,
        ] {
            assert_eq!(import(text), (expected.to_owned(), String::new()), "{text}");
        }
    }

    #[test]
    fn a_csv_file_may_have_amounts_and_billing_anchors() {
        let (tenants, warnings) =
            import("Tenant;Billing Anchor;monthly;spend\na;2026-01-31;Unlimited;9.50\nb;;0;\n");
        let expected = "tenants:\n  \
            \"a\": {limits: {monthly: unlimited, spend: 9.5}, billing_anchor: 2026-01-31}\n  \
            \"b\": {limits: {monthly: 0}}\n";
        assert_eq!((tenants.as_str(), warnings.as_str()), (expected, ""));
        for (text, expected) in [
            ("tenant;monthly\na;10.000\n", "decimals or thousands"),
            ("tenant;spend\na;9,50\n", "without separators"),
            ("tenant,billing_anchor\na,01/02/2026\n", "year first"),
            ("tenant,plan,biling_anchor\na,gold,2026-01-31\n", "did you mean `billing_anchor`?"),
        ] {
            let (errors, _) = import(text);
            assert!(errors.contains(expected), "no {expected} in {errors}");
        }
    }

    #[test]
    fn only_a_csv_file_has_columns() {
        let configuration = gateway::parse(GATEWAY).expect("valid").value;
        let columns = |text| parse_yaml_or_csv(text, &configuration).expect("valid").value.columns;
        assert_eq!(columns("tenants: {a: {plan: gold}}"), None);
        assert_eq!(columns("tenant,plan\na,\n"), Some(Columns { has_plan: true, ..Columns::default() }));
        let quotas = vec![QuotaName::parse("monthly").expect("a name")];
        assert_eq!(
            columns("tenant,anchor,monthly,notes\na,,,x\n"),
            Some(Columns { has_plan: false, has_billing_anchor: true, quotas })
        );
    }

    #[test]
    fn soft_limits_lifted_rate_limits_and_anchors_with_a_time_round_trip() {
        let csv = "tenant,anchor,monthly,per-tenant\n\
            a,2026-01-31T15:30:27+01:00,\"{included: 5, up_to: unlimited}\",unlimited\n";
        let yaml = "tenants:\n  \
            \"a\": {limits: {monthly: {included: 5, up_to: unlimited}, per-tenant: unlimited}, \
            billing_anchor: 2026-01-31T14:30Z}\n";
        for text in [csv, yaml] {
            assert_eq!(import(text), (yaml.to_owned(), String::new()));
        }
    }

    #[test]
    fn the_statuses_of_an_exported_list_are_skipped_with_a_warning() {
        let (tenants, warnings) = import(r#"{"statuses": {"a": {"suspended": {}}}, "tenants": {"a": {}}}"#);
        assert_eq!(tenants, "tenants:\n  \"a\": {}\n");
        assert!(warnings.contains("are not imported"), "{warnings}");
    }

    #[test]
    fn ignored_parts_of_a_csv_file_get_a_warning() {
        let (tenants, warnings) =
            import("Tenants,,\ntenant,plan,notes\na,gold,\"x,\ny\"\nb,,\n1.2E+11,gold,\nTotal,gold,\n");
        assert!(tenants.contains("\"a\": {plan: gold}"), "{tenants}");
        for part in
            ["1:1: warning: This line is above", "2:13: warning: The column", "rounded", "looks like a total"]
        {
            assert!(warnings.contains(part), "no {part} in {warnings}");
        }
    }

    #[test]
    fn errors_in_a_csv_file_name_their_line_and_cause() {
        for (text, expected) in [
            ("tenant,plan\r\n\r\na,gold\r\nb,golf\r\n", "t.csv:4:3: error: tenants.b.plan: found \"golf\""),
            ("tenant,plan\na,gold\na,gold\n", "the first is on line 2"),
            ("tenant,plan,limits.gone\na,gold,\n", "the unknown column"),
            ("tenant,monthly,plan\na,{included: 1, up_to: 2}\n", "quote a cell"),
            ("tenant,pln\na,gold\n", "did you mean `plan`?"),
            ("tenant,tier\na,gold\n", "no column with a plan, a limit or"),
            ("id,tenant,plan\n1,a,gold\n", "no second column"),
            ("tenant,plan\na;gold\n", "t.csv:2:1: error: found a row with one cell"),
            ("tenant,plan\n,gold\n", "a row without a tenant"),
            ("tenant,plan\na,gold,x\n", "t.csv:2:8: error: found \"x\", expected no more cells"),
            (
                "tenant,plan,notes\na,gold,\"x\nb,gold,y\n",
                "t.csv:2:1: error: found a quote that is not closed",
            ),
            ("a,gold\nb,gold\n", "CSV with a header row"),
        ] {
            let (errors, _) = import(text);
            assert!(errors.contains(expected), "no {expected} in {errors}");
        }
    }

    #[test]
    fn unknown_plans_and_quotas_are_reported_with_positions() {
        let diagnostics =
            parse("tenants:\n  acme: {plan: golden, limits: {all: 5/s, per-tenent: 1/s}}\nplans: {}\n");
        let report = crate::diagnostic::render("t.yaml", "", &diagnostics.expect_err("they are wrong"));
        for part in ["2:16", "golden", "`gold`", "includes `tenant`", "per-tenent", "plans"] {
            assert!(report.contains(part), "no {part} in {report}");
        }
    }
}
