//! The template language of LXD and Incus, pongo2, on top of MiniJinja.
//!
//! The languages of pongo2 and MiniJinja both descend from Django's templates, and the templates in most images use
//! only the common syntax. [`translate`] rewrites the syntax that differs, and [`configure`] adds the filters. Line
//! numbers stay the same, so errors point to the original template.

use minijinja::value::ValueKind;
use minijinja::{Environment, Error, UndefinedBehavior, Value};

/// Operators of pongo2, and their equivalents in MiniJinja. The first match is used, so `!=` is listed before `!` to
/// keep it from becoming `not =`.
const OPERATORS: [(&str, &str); 5] = [("&&", " and "), ("||", " or "), ("<>", "!="), ("!=", "!="), ("!", " not ")];

/// Loop variables of pongo2, and their equivalents in MiniJinja.
const LOOP_VARIABLES: [(&str, &str); 6] = [
    ("forloop.Counter", "loop.index"),
    ("forloop.Counter0", "loop.index0"),
    ("forloop.Revcounter", "loop.revindex"),
    ("forloop.Revcounter0", "loop.revindex0"),
    ("forloop.First", "loop.first"),
    ("forloop.Last", "loop.last"),
];

/// Adds the filters that MiniJinja lacks or defines differently.
pub(super) fn configure(environment: &mut Environment<'_>) {
    // In pongo2, an attribute of a missing value is empty.
    environment.set_undefined_behavior(UndefinedBehavior::Chainable);
    environment.add_filter("add", add);
    environment.add_filter("capfirst", capitalize_first);
    environment.add_filter("cut", |text: String, part: String| text.replace(&part, ""));
    environment.add_filter("default", |value: Value, default: Value| if value.is_true() { value } else { default });
    environment.add_filter("integer", |text: String| text.trim().parse::<i64>().unwrap_or(0));
    environment.add_filter("length_is", |value: Value, length: usize| value.len() == Some(length));
    environment.add_filter("yesno", yes_or_no);
    environment.add_filter("loop_items", loop_items);
}

fn add(left: Value, right: Value) -> Value {
    match (left.as_i64(), right.as_i64()) {
        (Some(left), Some(right)) => Value::from(left.saturating_add(right)),
        _ => Value::from(format!("{left}{right}")),
    }
}

fn capitalize_first(text: String) -> String {
    let mut characters = text.chars();
    let first_char = characters.next();
    first_char.into_iter().flat_map(char::to_uppercase).chain(characters).collect()
}

fn yes_or_no(value: Value, choices: Option<String>) -> String {
    let choices = choices.as_deref().unwrap_or("yes,no");
    let index = usize::from(!value.is_true());
    choices.split(',').nth(index).unwrap_or_default().to_owned()
}

/// Returns what a loop iterates over. With two variables, a map yields its keys and values.
fn loop_items(value: Value, has_two_variables: bool, is_sorted: bool, is_reversed: bool) -> Result<Value, Error> {
    let mut items: Vec<Value> = value.try_iter()?.collect();
    if is_sorted {
        items.sort();
    }
    if is_reversed {
        items.reverse();
    }
    if has_two_variables && value.kind() == ValueKind::Map {
        for item in &mut items {
            let entry = value.get_item(item)?;
            *item = Value::from(vec![item.clone(), entry]);
        }
    }
    Ok(Value::from(items))
}

/// Rewrites a template for MiniJinja. Malformed parts are left as they are, for its parser to report.
pub(super) fn translate(source: &str) -> String {
    let mut output = String::new();
    let mut rest = source;
    while let Some(tag) = Tag::find(rest) {
        output.push_str(tag.before);
        rest = tag.after;
        match (tag.opening.trim_suffix('-'), tag.content.trim()) {
            ("{#", _) => output.extend([tag.opening, tag.content, tag.closing]),
            ("{%", name @ ("comment" | "verbatim" | "raw")) => {
                let Some((body, after_block)) = split_block(rest, name) else { return source.to_owned() };
                if name == "comment" {
                    output.extend(["{#", &"\n".repeat(body.matches('\n').count()), " #}"]);
                } else {
                    output.extend(["{% raw %}", body, "{% endraw %}"]);
                }
                rest = after_block;
            }
            ("{%", _) => output.extend([tag.opening, &translate_statement(tag.content), tag.closing]),
            _ => output.extend([tag.opening, &translate_expression(tag.content), tag.closing]),
        }
    }
    output + rest
}

/// A statement, an expression or a comment, and the text around it. The delimiters include a `-` that trims whitespace.
struct Tag<'a> {
    before: &'a str,
    opening: &'a str,
    content: &'a str,
    closing: &'a str,
    after: &'a str,
}

impl<'a> Tag<'a> {
    /// Finds the first tag.
    fn find(text: &'a str) -> Option<Self> {
        let (start, end_marker) =
            text.match_indices('{').find_map(|(index, _)| match text.as_bytes().get(index + 1) {
                Some(b'{') => Some((index, "}}")),
                Some(b'%') => Some((index, "%}")),
                Some(b'#') => Some((index, "#}")),
                _ => None,
            })?;
        let (before, tag) = text.split_at(start);
        let (opening, tag_body) = tag.split_at(if tag[2..].starts_with('-') { 3 } else { 2 });
        let mut end = 0;
        if end_marker == "#}" {
            end = tag_body.find(end_marker)?;
        }
        // A string may contain the end marker.
        while !tag_body[end..].starts_with(end_marker) {
            end += leading_token(&tag_body[end..])?.len();
        }
        let content = tag_body[..end].trim_suffix('-');
        let (closing, after) = tag_body[content.len()..].split_at(end - content.len() + end_marker.len());
        Some(Tag { before, opening, content, closing, after })
    }
}

/// Splits text at the tag that ends the block `name`. Returns the text before and after that tag.
fn split_block<'a>(text: &'a str, name: &str) -> Option<(&'a str, &'a str)> {
    text.match_indices("{%").find_map(|(index, _)| {
        let tag_body = text[index + 2..].trim_prefix('-').trim_start();
        let closing = tag_body.strip_prefix("end")?.strip_prefix(name)?;
        let after_tag = closing.trim_start().trim_prefix('-').strip_prefix("%}")?;
        Some((&text[..index], after_tag))
    })
}

fn translate_statement(content: &str) -> String {
    let content = translate_expression(content);
    let trimmed = content.trim();
    let (keyword, arguments) = trimmed.split_once(char::is_whitespace).unwrap_or((trimmed, ""));
    let arguments = arguments.trim_start();
    let translation = match keyword {
        "for" => translate_for_loop(arguments),
        "empty" => Some("else".to_owned()),
        "ifequal" => translate_comparison(arguments, "=="),
        "ifnotequal" => translate_comparison(arguments, "!="),
        "endifequal" | "endifnotequal" => Some("endif".to_owned()),
        "autoescape" if arguments == "off" => Some("autoescape false".to_owned()),
        _ => None,
    };
    match translation {
        Some(translation) => format!(" {translation} "),
        None => content,
    }
}

fn translate_for_loop(arguments: &str) -> Option<String> {
    let (variables, items) = arguments.split_once(" in ")?;
    let has_two_variables = variables.contains(',');
    let is_sorted = items.ends_with(" sorted");
    let items = items.trim_suffix(" sorted").trim_end();
    let is_reversed = items.ends_with(" reversed");
    let items = items.trim_suffix(" reversed");
    // Jinja's `for x in items if condition` filters the loop. The `if` clause is not part of the expression for the
    // items, so it stays outside the parentheses.
    let (items, condition) = items.split_at(items.find(" if ").unwrap_or(items.len()));
    Some(format!("for {variables} in ({items})|loop_items({has_two_variables}, {is_sorted}, {is_reversed}){condition}"))
}

fn translate_comparison(arguments: &str, operator: &str) -> Option<String> {
    let left = leading_operand(arguments)?;
    let right = &arguments[left.len()..];
    Some(format!("if {left} {operator} {right}"))
}

fn translate_expression(content: &str) -> String {
    let mut output = String::new();
    let mut rest = content;
    while let Some(token) = leading_token(rest) {
        if let Some((operator, replacement)) = OPERATORS.iter().find(|(operator, _)| rest.starts_with(operator)) {
            output.push_str(replacement);
            rest = &rest[operator.len()..];
        } else if let Some((call, after_call)) = translate_filter_call(rest) {
            output.push_str(&call);
            rest = after_call;
        } else {
            let variable = LOOP_VARIABLES.iter().find(|(name, _)| *name == token);
            output.push_str(variable.map_or(token, |(_, replacement)| replacement));
            rest = &rest[token.len()..];
        }
    }
    output
}

/// Translates `|filter:argument` at the start of `text`. Returns the translation and the remaining text.
fn translate_filter_call(text: &str) -> Option<(String, &str)> {
    let text = text.strip_prefix('|')?.trim_start();
    let name = leading_token(text)?;
    let text = text[name.len()..].strip_prefix(':')?.trim_start();
    let argument = leading_operand(text)?;
    let variable = LOOP_VARIABLES.iter().find(|(name, _)| *name == argument);
    let value = variable.map_or(argument, |(_, replacement)| replacement);
    Some((format!("|{name}({value})"), &text[argument.len()..]))
}

/// Returns the literal, variable or function call at the start of `text`.
fn leading_operand(text: &str) -> Option<&str> {
    let mut end = usize::from(text.starts_with('-'));
    end += leading_token(&text[end..])?.len();
    let mut depth = 0;
    while depth > 0 || text[end..].starts_with(['(', '[', '.']) {
        let token = leading_token(&text[end..])?;
        match token {
            "(" | "[" => depth += 1,
            ")" | "]" => depth -= 1,
            _ => {}
        }
        end += token.len();
    }
    Some(&text[..end])
}

/// Returns the string literal, the dotted name or number, or else the character at the start of `text`.
fn leading_token(text: &str) -> Option<&str> {
    let is_in_name = |character: char| character.is_alphanumeric() || matches!(character, '_' | '.');
    let first_char = text.chars().next()?;
    if is_in_name(first_char) {
        return text.split(|character| !is_in_name(character)).next();
    }
    if matches!(first_char, '"' | '\'') {
        let mut is_escaped = false;
        for (index, character) in text.char_indices().skip(1) {
            if character == first_char && !is_escaped {
                return Some(&text[..=index]);
            }
            is_escaped = character == '\\' && !is_escaped;
        }
        return Some(text);
    }
    Some(&text[..first_char.len_utf8()])
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use minijinja::context;

    use super::*;

    fn render(source: &str) -> Result<String, Error> {
        let mut environment = Environment::new();
        configure(&mut environment);
        environment.add_function("config_get", |_: String, default: Value| default);
        let device = |kind: &str| BTreeMap::from([("type".to_owned(), kind.to_owned())]);
        let context = context! {
            instance => context! { name => "web", type => "container" },
            devices => BTreeMap::from([("root".to_owned(), device("disk")), ("eth0".to_owned(), device("nic"))]),
        };
        environment.render_str(&translate(source), context)
    }

    #[test]
    fn templates_are_rendered_as_by_pongo2() {
        for (source, expected) in [
            (r#"{% if instance.name != "" && instance.type == "container" %}yes{% endif %}"#, "yes"),
            (r#"{% if !instance.missing || false %}yes{% endif %}"#, "yes"),
            (r#"{{ config_get("user.site", "")|default:"main" }}"#, "main"),
            (r#"{{ missing.key|default:config_get("a", "b)")|upper }}"#, "B)"),
            ("{% for name, device in devices sorted %}{{ forloop.Counter }} {{ name }};{% endfor %}", "1 eth0;2 root;"),
            ("{% for name, device in devices reversed sorted %}{{ device.type }} {% endfor %}", "disk nic "),
            ("{% for name in missing %}{{ name }}{% empty %}none{% endfor %}", "none"),
            (r#"{% ifequal instance.name "web" %}same{% endifequal %}"#, "same"),
            (r#"{{ instance.name|capfirst|add:"-"|cut:"e" }}{{ "2"|integer|add:-1 }}"#, "Wb-1"),
            (r#"{{ instance.name|length_is:3|yesno:"on,off" }}"#, "on"),
            ("a{% comment %} {{ broken {% endcomment %}b{# it's && #}", "ab"),
            ("{% verbatim %}{{ a && b|c:d }}{% endverbatim %}", "{{ a && b|c:d }}"),
            ("{% autoescape off %}{{ \"<&>\" }}{% endautoescape %}", "<&>"),
            ("a  {%- if true -%}  b{% endif %}", "ab"),
        ] {
            assert_eq!(render(source).unwrap(), expected, "{source}");
        }
    }

    #[test]
    fn text_and_strings_stay_as_they_are() {
        let script = "test -e a && echo ${b} || ! c|d:e é";
        assert_eq!(render(script).unwrap(), script);
        assert_eq!(render(r#"{{ "a && \"b\" }} |c:d" }}"#).unwrap(), r#"a && "b" }} |c:d"#);
    }

    #[test]
    fn jinja_syntax_is_accepted() {
        let source =
            r#"{% for name, device in devices|items if name != "root" %}{{ loop.index }}{{ name }}{% endfor %}"#;
        assert_eq!(render(source).unwrap(), "1eth0");
    }

    #[test]
    fn malformed_templates_are_errors() {
        for source in ["{{ a", "{{ \"a }}", "{% comment %}", "{{ a|default: }}", "{{ a|b:c( }}", "{% for %}", "{{-"] {
            assert!(render(source).is_err(), "{source}");
        }
    }
}
