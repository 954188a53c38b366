// The dialog that collects the input of an action and runs it, and the dialog that shows a new secret.
// An action is something that a user can do to an object, such as stopping an instance. That object is its target.
import { useState } from "react";
import { Button, Command, Copyable, Dialog, Notice, Progress, Text, TextField, withoutFalsy } from "../ui";
import { cancelOperation } from "./catalog/operation";
import { type Confirmation, commandOf, initialInputOf, type Target } from "./define";
import { Fields } from "./Fields";
import { type OfferedAction, type ShownPlan, startAction, titleOf, useAvailability, useRun } from "./run";

/** Shows the warning text of an action, and the data that the action destroys. */
export function Consequences({ confirmation }: { confirmation: Confirmation | undefined }) {
  const lostItems = withoutFalsy(confirmation?.lost ?? []);
  return (
    <>
      {lostItems.length > 0 && (
        <Notice tone="warning" title="This will be lost">
          <ul>
            {lostItems.map((item) => (
              <li key={item}>
                <Text>{item}</Text>
              </li>
            ))}
          </ul>
        </Notice>
      )}
      {confirmation && (
        <p>
          <Text>{confirmation.text}</Text>
        </p>
      )}
    </>
  );
}

/**
 * Asks the user to type `word`, if it is set. Returns the text field and, until the text matches, the reason why the
 * submit button is disabled.
 */
export function useTypedConfirmation(word: string | false | undefined) {
  const [typedText, setTypedText] = useState("");
  const label = `Type “${word}” to confirm`;
  return {
    field: word && <TextField label={label} value={typedText} onChange={setTypedText} autoFocus />,
    disabledReason: word && typedText.trim() !== word ? label : undefined,
  };
}

export function ActionDialog<T extends Target>({
  action,
  target,
  onClose,
}: {
  action: OfferedAction<T>;
  target: T;
  onClose: () => void;
}) {
  const [input, setInput] = useState(() => initialInputOf(action, target, action.preset));
  // An action's preview shows a plan of what the server would do. The preview can report a reason why the action must
  // not run, and the plan's choices, such as a member, override the form values.
  const [previewBlockReason, setPreviewBlockReason] = useState<string>();
  const [plan, setPlan] = useState<ShownPlan>();
  const plannedInput = { ...input, ...plan?.input };
  const { run, busy, progress, operation, error, abortUpload } = useRun(action);
  const confirmation = action.confirm?.(target, input);
  const typedConfirmation = useTypedConfirmation(confirmation?.typed && target.name);
  const { blocked: blockReason } = useAvailability()(action, target);
  // A string disables the submit button and gives the reason.
  const disabled =
    busy ||
    (blockReason ?? previewBlockReason ?? typedConfirmation.disabledReason ?? action.incomplete?.(target, input));
  const isUpload = Object.values(input).some((value) => value instanceof File);
  const cancel = operation
    ? operation.may_cancel && (() => startAction(cancelOperation, operation))
    : isUpload && abortUpload;
  const fields = withoutFalsy(action.fields?.(target, input) ?? []);
  // The dialog displays the equivalent `basalt` command, with a placeholder such as NAME for each empty required field.
  const placeholders = fields
    .filter(({ name, required }) => required && input[name] === "")
    .map(({ name }) => [name, name.toUpperCase()]);
  const submit = async () => {
    if (disabled) return;
    // After a failure, the dialog stays open and the plan is read again.
    if (await run(target, plannedInput)) onClose();
    else plan?.renew?.();
  };
  const buttons = (
    <>
      {busy && cancel && <Button onPress={cancel}>Abort</Button>}
      <Button onPress={onClose}>{busy ? "Continue in background" : "Cancel"}</Button>
      <Button
        submit
        variant={action.danger ? "danger" : "primary"}
        disabled={disabled}
        autoFocus={fields.length === 0 && !typedConfirmation.field && !action.danger}
      >
        {action.submit ?? action.label}
      </Button>
    </>
  );
  return (
    <Dialog
      title={titleOf(action, target)}
      wide={action.wide}
      onClose={onClose}
      buttons={buttons}
      onSubmit={submit}
      foot={<Command text={commandOf(action, target, { ...plannedInput, ...Object.fromEntries(placeholders) })} />}
    >
      <Consequences confirmation={confirmation} />
      <Fields fields={fields} input={input} onChange={setInput} error={error} />
      {action.Preview && (
        <action.Preview target={target} input={input} onBlock={setPreviewBlockReason} onPlan={setPlan} />
      )}
      {typedConfirmation.field}
      {blockReason && !busy && <Notice tone="warning">{blockReason}</Notice>}
      {busy && <Progress text={progress || operation?.description || "Working…"} />}
    </Dialog>
  );
}

/** Shows a value that the server returns only once, such as a token. */
export function SecretDialog({
  title,
  label,
  value,
  note,
  onClose,
}: {
  title: string;
  label: string;
  value: string;
  note?: string;
  onClose: () => void;
}) {
  return (
    <Dialog
      title={title}
      onClose={onClose}
      onSubmit={onClose}
      buttons={
        <Button submit variant="primary">
          Done
        </Button>
      }
    >
      <p>Copy the {label} now: it is not shown again.</p>
      <Copyable text={value} label={label} />
      {note && (
        <p className="muted">
          <Text>{note}</Text>
        </p>
      )}
    </Dialog>
  );
}
