import { useState } from "react";
import { Button, Command, Copyable, Dialog, Notice, Progress, present, Text, TextField } from "../ui";
import { cancelOperation } from "./catalog/operation";
import { type Confirmation, commandOf, inputOf, type Target } from "./define";
import { Fields } from "./Fields";
import { type Offer, type ShownPlan, startAction, titleOf, useAvailability, useRun } from "./run";

export function Consequences({ confirmation }: { confirmation: Confirmation | undefined }) {
  const lost = present(confirmation?.lost ?? []);
  return (
    <>
      {lost.length > 0 && (
        <Notice tone="warning" title="This will be lost">
          <ul>
            {lost.map((item) => (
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

/** Asks for `word` to be typed, if there is one. Returns the field, and the reason to wait. */
export function useTypedConfirmation(word: string | false | undefined) {
  const [typed, setTyped] = useState("");
  const label = `Type “${word}” to confirm`;
  return {
    field: word && <TextField label={label} value={typed} onChange={setTyped} autoFocus />,
    missing: word && typed.trim() !== word ? label : undefined,
  };
}

export function ActionDialog<T extends Target>({
  action,
  target,
  onClose,
}: {
  action: Offer<T>;
  target: T;
  onClose: () => void;
}) {
  const [input, setInput] = useState(() => inputOf(action, target, action.preset));
  const [obstacle, setObstacle] = useState<string>();
  const [plan, setPlan] = useState<ShownPlan>();
  const planned = { ...input, ...plan?.input };
  const { run, busy, progress, operation, error, abortUpload } = useRun(action);
  const confirmation = action.confirm?.(target, input);
  const typed = useTypedConfirmation(confirmation?.typed && target.name);
  const { blocked } = useAvailability()(action, target);
  const disabled = busy || (blocked ?? obstacle ?? typed.missing ?? action.incomplete?.(target, input));
  const uploads = Object.values(input).some((value) => value instanceof File);
  const cancel = operation
    ? operation.may_cancel && (() => startAction(cancelOperation, operation))
    : uploads && abortUpload;
  const fields = present(action.fields?.(target, input) ?? []);
  const missing = fields
    .filter(({ name, required }) => required && input[name] === "")
    .map(({ name }) => [name, name.toUpperCase()]);
  const submit = async () => {
    if (disabled) return;
    if (await run(target, planned)) onClose();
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
        autoFocus={fields.length === 0 && !typed.field && !action.danger}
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
      foot={<Command text={commandOf(action, target, { ...planned, ...Object.fromEntries(missing) })} />}
    >
      <Consequences confirmation={confirmation} />
      <Fields fields={fields} input={input} onChange={setInput} error={error} />
      {action.Preview && <action.Preview target={target} input={input} onBlock={setObstacle} onPlan={setPlan} />}
      {typed.field}
      {blocked && !busy && <Notice tone="warning">{blocked}</Notice>}
      {busy && <Progress text={progress || operation?.description || "Working…"} />}
    </Dialog>
  );
}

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
