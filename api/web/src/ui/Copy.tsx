// Components that copy text to the clipboard.
import { Check, Copy, Terminal } from "lucide-react";
import { Fragment, useState } from "react";
import { Button } from "./Button";
import { notify } from "./Feedback";
import { escapeInvisible } from "./format";

/** How long a button shows that it has copied its text. */
const CONFIRMATION_MS = 1500;
/** `keepOptionsWhole` leaves longer text unchanged. */
const MAX_FORMATTED_LENGTH = 2000;
/** Longer text can take the focus, so that it can be scrolled with the keyboard. */
const MAX_UNFOCUSABLE_LENGTH = 120;

/** Copies text to the clipboard, and returns whether that succeeded. A failure is shown as a notification. */
export async function copy(text: string): Promise<boolean> {
  try {
    await navigator.clipboard.writeText(text);
    return true;
  } catch (error) {
    notify("Cannot copy: select the text and copy it by hand", error);
    return false;
  }
}

export function CopyButton({ text, label }: { text: string; label: string }) {
  const [isCopied, setIsCopied] = useState(false);
  const copyText = async () => {
    setIsCopied(await copy(text));
    setTimeout(() => setIsCopied(false), CONFIRMATION_MS);
  };
  return (
    <Button
      icon={isCopied ? Check : Copy}
      label={isCopied ? "Copied" : label}
      variant="quiet"
      compact
      onPress={copyText}
    />
  );
}

/**
 * Prevents line breaks after the hyphens of a command-line option. Very long text, such as the commands of a bulk
 * action, is left unchanged.
 */
function keepOptionsWhole(line: string) {
  if (line.length > MAX_FORMATTED_LENGTH) return line;
  return [...line.matchAll(/( ?)(--[\w-]{1,30})|.[^ ]*/gs)].map(({ 0: part, 1: space, 2: option, index }) =>
    option ? (
      <Fragment key={index}>
        {space}
        <span className="nowrap">{option}</span>
      </Fragment>
    ) : (
      part
    ),
  );
}

/** A token, a link or a fingerprint, with a button that copies it. `command` marks the text as a shell command. */
export function Copyable({ text, label, command }: { text: string; label: string; command?: boolean }) {
  const isMultiline = true;
  const escapedText = escapeInvisible(text, isMultiline);
  return (
    <div className="copyable" data-command={command}>
      {command && <Terminal />}
      <code tabIndex={text.length > MAX_UNFOCUSABLE_LENGTH ? 0 : undefined}>
        {command ? keepOptionsWhole(escapedText) : escapedText}
      </code>
      <CopyButton text={text} label={`Copy ${label}`} />
    </div>
  );
}

/** A shell command, already quoted. */
export function Command({ text }: { text: string }) {
  return <Copyable text={text} label="command" command />;
}
