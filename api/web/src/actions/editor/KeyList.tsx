// Form controls that edit the configuration keys of an object.
import { Plus, X } from "lucide-react";
import { useState } from "react";
import { Badge, Button, Select, Text, TextField } from "../../ui";
import { fieldNamedInError } from "../errors";
import { type Config, type Inherited, type Key, useKeys, without } from "./keys";
import "./editor.css";

interface KeyRowProps {
  /** The key's name, and its documentation from the server. */
  entry: Key;
  config: Config;
  onChange: (config: Config) => void;
  /** The value that applies unless the object sets its own, and its origin, such as a profile. */
  inherited?: Inherited[string] | undefined;
  error?: string | undefined;
  /** Shows the badge "changed". */
  changed?: boolean;
  disabled?: boolean | undefined;
}

/** Matches the names of keys whose values usually have several lines. */
const MULTILINE_KEY_NAME = /^(raw\.|(cloud-init|user)\.(user-data|vendor-data|network-config|meta-data))/;

export function KeyRow({ entry, config, onChange, inherited, error, changed, disabled }: KeyRowProps) {
  const { name, shortdesc, longdesc = "", defaultdesc, choices, freeform } = entry;
  const value = config[name] ?? "";
  const placeholder = inherited ? inherited.value : defaultdesc ? `Default: ${defaultdesc}` : "Not set";
  // The long description says which values the key accepts. It is omitted if the key has a list of choices, if it
  // accepts any text (`freeform`), or if the short description already has an example in parentheses.
  const formatHelp = choices || freeform || shortdesc?.includes("(") ? "" : longdesc.replaceAll("`", "");
  const origin =
    inherited && (value ? `Overrides ${inherited.value} from ${inherited.from}.` : `From ${inherited.from}.`);
  const control = {
    label: name,
    hideLabel: true,
    value,
    placeholder,
    error,
    disabled,
    help: [origin, formatHelp].filter(Boolean).join(" "),
    onChange: (next: string) => onChange({ ...config, [name]: next }),
  };
  const rows =
    MULTILINE_KEY_NAME.test(name) || value.includes("\n")
      ? Math.min(12, Math.max(3, value.split("\n").length))
      : undefined;
  const type = /(secret|password|passphrase)(_key)?$/.test(name) ? "password" : "text";
  return (
    <div className="key-row">
      <div className="stack tight">
        <div className="row wrap">
          <Text mono>{name}</Text>
          {changed && <Badge tone="info">changed</Badge>}
        </div>
        {shortdesc && <p className="muted small">{shortdesc.replaceAll("`", "")}</p>}
      </div>
      {choices ? (
        <Select {...control} options={choices} />
      ) : (
        <TextField {...control} type={type} rows={rows} mono={Boolean(rows)} />
      )}
      {name in config && !disabled && (
        <Button icon={X} label={`Unset ${name}`} variant="quiet" onPress={() => onChange(without(config, name))} />
      )}
    </div>
  );
}

export function AddKey({ keys, onAdd }: { keys: Key[]; onAdd: (name: string) => void }) {
  const [name, setName] = useState("");
  const suggestions = keys.map((key) => ({ value: key.name.replace(/\*$/, ""), label: key.shortdesc ?? "" }));
  const add = () => {
    if (name.trim()) onAdd(name.trim());
    setName("");
  };
  return (
    // biome-ignore lint/a11y/noStaticElementInteractions: Enter in the field adds the key instead of sending the form
    <div
      className="add-key row"
      onKeyDown={(event) => {
        if (event.key === "Enter" && event.target instanceof HTMLInputElement) {
          event.preventDefault();
          add();
        }
      }}
    >
      <TextField
        label="Key to add"
        hideLabel
        placeholder="Key, such as user.owner"
        value={name}
        onChange={setName}
        suggestions={suggestions}
      />
      <Button icon={Plus} disabled={!name.trim()} onPress={add}>
        Add key
      </Button>
    </div>
  );
}

interface KeyListProps {
  label: string;
  /** The kind of object whose documented keys are offered, as the server's documentation names it. */
  entity: string | undefined;
  value: Config;
  onChange: (config: Config) => void;
  error: string | undefined;
}

/** An editor for dialogs. It shows only the keys that are set, and a field that adds a key with an empty value. */
export function KeyList({ label, entity, value, onChange, error }: KeyListProps) {
  const { keys, describe } = useKeys(entity);
  const invalidKey = fieldNamedInError(error, Object.keys(value));
  return (
    <fieldset className="field key-rows">
      <legend>{label}</legend>
      {Object.keys(value).map((name) => (
        <KeyRow
          key={name}
          entry={describe(name)}
          config={value}
          onChange={onChange}
          error={name === invalidKey ? error : undefined}
        />
      ))}
      <AddKey keys={keys} onAdd={(name) => onChange({ ...value, [name]: value[name] ?? "" })} />
      {error && !invalidKey && (
        <p className="field-error" role="alert">
          <Text>{error}</Text>
        </p>
      )}
    </fieldset>
  );
}
