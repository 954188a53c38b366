import { Plus, X } from "lucide-react";
import { useState } from "react";
import { Badge, Button, Select, Text, TextField } from "../../ui";
import { fieldOf } from "../errors";
import { type Config, type Inherited, type Key, useKeys, without } from "./keys";
import "./editor.css";

interface KeyRowProps {
  entry: Key;
  config: Config;
  onChange: (config: Config) => void;
  inherited?: Inherited[string] | undefined;
  error?: string | undefined;
  changed?: boolean;
  disabled?: boolean | undefined;
}

const MULTILINE = /^(raw\.|(cloud-init|user)\.(user-data|vendor-data|network-config|meta-data))/;

export function KeyRow({ entry, config, onChange, inherited, error, changed, disabled }: KeyRowProps) {
  const { name, shortdesc, longdesc = "", defaultdesc, choices, freeform } = entry;
  const value = config[name] ?? "";
  const placeholder = inherited ? inherited.value : defaultdesc ? `Default: ${defaultdesc}` : "Not set";
  // A short description with an example says all that the long one does.
  const takes = choices || freeform || shortdesc?.includes("(") ? "" : longdesc.replaceAll("`", "");
  const origin =
    inherited && (value ? `Overrides ${inherited.value} from ${inherited.from}.` : `From ${inherited.from}.`);
  const control = {
    label: name,
    hideLabel: true,
    value,
    placeholder,
    error,
    disabled,
    help: [origin, takes].filter(Boolean).join(" "),
    onChange: (next: string) => onChange({ ...config, [name]: next }),
  };
  const rows =
    MULTILINE.test(name) || value.includes("\n") ? Math.min(12, Math.max(3, value.split("\n").length)) : undefined;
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
  entity: string | undefined;
  value: Config;
  onChange: (config: Config) => void;
  error: string | undefined;
}

/** Only the keys that are set, and a way to add one: for a dialog. An added key may have an empty value. */
export function KeyList({ label, entity, value, onChange, error }: KeyListProps) {
  const { keys, describe } = useKeys(entity);
  const failed = fieldOf(error, Object.keys(value));
  return (
    <fieldset className="field key-rows">
      <legend>{label}</legend>
      {Object.keys(value).map((name) => (
        <KeyRow
          key={name}
          entry={describe(name)}
          config={value}
          onChange={onChange}
          error={name === failed ? error : undefined}
        />
      ))}
      <AddKey keys={keys} onAdd={(name) => onChange({ ...value, [name]: value[name] ?? "" })} />
      {error && !failed && (
        <p className="field-error" role="alert">
          <Text>{error}</Text>
        </p>
      )}
    </fieldset>
  );
}
