//! Parses untrusted XML into a tree of elements. Namespace prefixes are dropped, because the programs that export VMs
//! choose them freely, and the local names in a VM's description are unambiguous.
//!
//! Entity definitions are refused, which prevents entity expansion attacks.

use anyhow::{Context as _, Result, bail, ensure};
use xmlparser::{ElementEnd, Token, Tokenizer};

/// Maximum nesting depth, and maximum number of elements.
const MAX_DEPTH: usize = 64;
const MAX_ELEMENTS: usize = 100_000;

/// An element with its attributes, text and children.
#[derive(Debug, Default)]
pub(super) struct Element {
    pub(super) name: String,
    pub(super) children: Vec<Element>,
    /// Names and values.
    attributes: Vec<(String, String)>,
    text: String,
}

impl Element {
    /// Parses a document.
    ///
    /// # Errors
    /// The error text continues a sentence that begins with the file name.
    pub(super) fn parse(text: &str) -> Result<Self> {
        let text = text.trim_start();
        let mut open_elements: Vec<Element> = Vec::new();
        let mut element_count = 0;
        for token in Tokenizer::from(text) {
            match token.context("is not XML")? {
                Token::ElementStart { local: local_name, .. } => {
                    element_count += 1;
                    ensure!(
                        open_elements.len() < MAX_DEPTH && element_count <= MAX_ELEMENTS,
                        "has too many elements, or is nested too deeply"
                    );
                    open_elements.push(Element { name: local_name.as_str().to_owned(), ..Element::default() });
                }
                Token::Attribute { local: local_name, value, .. } => {
                    let value = decode_entities(value.as_str())?;
                    open_elements
                        .last_mut()
                        .context("is not XML")?
                        .attributes
                        .push((local_name.as_str().to_owned(), value));
                }
                Token::ElementEnd { end: ElementEnd::Open, .. } => {}
                Token::ElementEnd { end, .. } => {
                    let closed_element = open_elements.pop().context("is not XML")?;
                    if let ElementEnd::Close(_, name) = end {
                        ensure!(
                            name.as_str() == closed_element.name,
                            "closes {} while {} is open",
                            name.as_str(),
                            closed_element.name
                        );
                    }
                    match open_elements.last_mut() {
                        Some(parent) => parent.children.push(closed_element),
                        None => return Ok(closed_element),
                    }
                }
                Token::Text { text } => {
                    if let Some(element) = open_elements.last_mut() {
                        element.text.push_str(&decode_entities(text.as_str())?);
                    }
                }
                Token::Cdata { text, .. } => {
                    if let Some(element) = open_elements.last_mut() {
                        element.text.push_str(text.as_str());
                    }
                }
                Token::DtdStart { .. }
                | Token::EmptyDtd { .. }
                | Token::EntityDeclaration { .. }
                | Token::DtdEnd { .. } => bail!("defines a document type, which no export does"),
                Token::Declaration { .. } | Token::ProcessingInstruction { .. } | Token::Comment { .. } => {}
            }
        }
        bail!("is cut off")
    }

    /// The value of an attribute; empty if there is none.
    pub(super) fn attribute(&self, name: &str) -> &str {
        self.attributes.iter().find(|(attribute_name, _)| attribute_name == name).map_or("", |(_, value)| value.trim())
    }

    pub(super) fn text(&self) -> &str {
        self.text.trim()
    }

    /// Returns the direct children with this name.
    pub(super) fn children_named<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Element> {
        self.children.iter().filter(move |child| child.name == name)
    }

    /// The element at a path of names, such as `Hardware/Network`.
    pub(super) fn find(&self, path: &str) -> Option<&Element> {
        path.split('/').try_fold(self, |element, name| element.children.iter().find(|child| child.name == name))
    }

    /// The text of the element at a path; empty if there is none.
    pub(super) fn text_of(&self, path: &str) -> &str {
        self.find(path).map_or("", Element::text)
    }
}

/// Replaces character references and the predefined entities. Any other entity is an error.
fn decode_entities(text: &str) -> Result<String> {
    let mut parts = text.split('&');
    let mut decoded_text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (name, rest) = part.split_once(';').context("has an & that does not start an entity")?;
        let code_point = match name.strip_prefix("#x") {
            Some(digits) => u32::from_str_radix(digits, 16).ok(),
            None => name.strip_prefix('#').and_then(|digits| digits.parse().ok()),
        };
        let char = match name {
            "amp" => Some('&'),
            "lt" => Some('<'),
            "gt" => Some('>'),
            "quot" => Some('"'),
            "apos" => Some('\''),
            _ => code_point.and_then(char::from_u32),
        };
        decoded_text.push(char.with_context(|| format!("has the unknown entity &{name};"))?);
        decoded_text.push_str(rest);
    }
    Ok(decoded_text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_have_names_attributes_and_text() {
        let text = "<?xml version=\"1.0\"?>\r\n<!-- by hand -->\r\n<a:Top b:x='1 &lt; 2' xmlns:a='u'>\r\n \
                    <a:Name>R&amp;D &#x2f; lab&#33;</a:Name><Name><![CDATA[<b>]]></Name><Empty/>\r\n</a:Top>\r\n";
        let top = Element::parse(text).unwrap();
        assert_eq!((top.name.as_str(), top.attribute("x"), top.attribute("y")), ("Top", "1 < 2", ""));
        assert_eq!(top.children_named("Name").map(Element::text).collect::<Vec<_>>(), ["R&D / lab!", "<b>"]);
        assert_eq!((top.text_of("Name"), top.text_of("Empty/Name")), ("R&D / lab!", ""));
    }

    #[test]
    fn a_small_document_cannot_become_a_huge_one() {
        let bomb = "<!DOCTYPE a [<!ENTITY x 'xxxxxxxxxx'><!ENTITY y '&x;&x;&x;&x;'>]><a>&y;</a>";
        let outside = "<!DOCTYPE a SYSTEM \"file:///etc/passwd\"><a/>";
        let deep = "<a>".repeat(1 << 20);
        let long = format!("<a>{}</a>", "<b/>".repeat(MAX_ELEMENTS + 1));
        for (text, why) in [
            (bomb, "document type"),
            (outside, "document type"),
            ("<a>&x;</a>", "unknown entity"),
            ("<a>&#xd800;</a>", "unknown entity"),
            ("<a>a & b</a>", "does not start an entity"),
            (&deep, "too deep"),
            (&long, "too many"),
            ("<a><b></b>", "cut off"),
            ("<a><b></a></b>", "is open"),
            ("", "cut off"),
            ("nothing", "is not XML"),
        ] {
            let said = Element::parse(text).unwrap_err().to_string();
            assert!(said.contains(why), "{said:?} for {:?}", text.chars().take(40).collect::<String>());
        }
    }
}
