//! Finds the commands in a page of Markdown.

/// Fenced blocks in these languages are commands, like all indented blocks.
const SHELL_LANGUAGES: [&str; 5] = ["", "sh", "bash", "shell", "console"];

/// A shell command, which may have several lines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Command {
    /// The number of its block in the page.
    pub(super) block: usize,
    /// The number in its prompt, such as `node2$`.
    pub(super) host: Option<usize>,
    pub(super) text: String,
    /// The lines that follow a command with a prompt.
    pub(super) output: Vec<String>,
}

pub(super) fn commands(page: &str) -> Vec<Command> {
    let mut commands: Vec<Command> = Vec::new();
    for (block, lines) in blocks(page).into_iter().enumerate() {
        for line in lines {
            let (host, text) = split_prompt(line);
            match commands.last_mut().filter(|previous| previous.block == block) {
                Some(previous) if is_incomplete(&previous.text) => previous.text.extend(["\n", line]),
                Some(previous) if previous.host.is_some() && host.is_none() => previous.output.push(line.to_owned()),
                _ if text.starts_with('#') => {}
                _ => commands.push(Command { block, host, text: text.to_owned(), output: Vec::new() }),
            }
        }
    }
    commands
}

/// The calls of `basalt` in a command, without redirections and comments.
pub(super) fn client_calls(command: &str) -> Vec<&str> {
    let parts = command.lines().flat_map(|line| without_comment(line).split([';', '|', '&']));
    let calls = parts.filter_map(|part| part.split(['<', '>']).next()).map(|part| part.trim().trim_prefix("do "));
    calls.filter(|call| call.starts_with("basalt ")).collect()
}

pub(super) fn without_comment(line: &str) -> &str {
    line.split_once(" #").map_or(line, |(code, _)| code).trim()
}

/// The lines of each block of commands, without indentation.
fn blocks(page: &str) -> Vec<Vec<&str>> {
    let mut blocks = Vec::new();
    let mut lines = page.lines().peekable();
    let is_blank = |line: &str| line.trim().is_empty();
    let is_indented = |line: &str| line.starts_with("    ");
    let mut follows_blank_line = true;
    while let Some(line) = lines.next() {
        let mut block = Vec::new();
        if let Some(language) = line.trim().strip_prefix("```") {
            block.extend(lines.by_ref().take_while(|line| line.trim() != "```"));
            if !SHELL_LANGUAGES.contains(&language) {
                block.clear();
            }
        } else if follows_blank_line && is_indented(line) {
            block.push(line);
            block.extend(std::iter::from_fn(|| lines.next_if(|next| is_indented(next) || is_blank(next))));
        }
        follows_blank_line = is_blank(line);
        if !block.is_empty() {
            blocks.push(block.into_iter().map(str::trim).filter(|line| !line.is_empty()).collect());
        }
    }
    blocks
}

fn split_prompt(line: &str) -> (Option<usize>, &str) {
    if let Some((prompt, text)) = line.split_once("$ ")
        && let Some(number) = prompt.strip_prefix("node")
        && let Ok(number) = number.parse()
    {
        return (Some(number), text);
    }
    (None, line)
}

/// Whether the shell would read another line.
fn is_incomplete(text: &str) -> bool {
    let words = || text.lines().flat_map(|line| without_comment(line).split([' ', ';']));
    let count = |keyword: &str| words().filter(|word| *word == keyword).count();
    text.ends_with(['\\', '|']) || count("do") > count("done")
}

#[test]
fn commands_are_found_in_all_kinds_of_blocks() {
    let page = "Text\n    that continues.\n\n    one \\\n        more   # do\n    # comment\n\n    for n in 1; do\n        \
                two\n    done\n1. Step\n\n       three |\n         more\n\n```yaml\n\n    key: value\n```\n\
                ```sh\nnode2$ four\nits output\n```\n";
    let found = commands(page);
    let texts: Vec<(usize, &str)> = found.iter().map(|command| (command.block, command.text.as_str())).collect();
    assert_eq!(
        texts,
        [(0, "one \\\nmore   # do"), (0, "for n in 1; do\ntwo\ndone"), (1, "three |\nmore"), (2, "four")]
    );
    assert_eq!(found[3].host, Some(2));
    assert_eq!(found[3].output, ["its output"]);
    let calls = client_calls("for n in 1; do basalt copy a b && basalt list > file; done # basalt start");
    assert_eq!(calls, ["basalt copy a b", "basalt list"]);
}
