// The editor for an API object, with a form view and a YAML view. The user reviews a diff before saving, and can merge
// the changes if another client has changed the object meanwhile.
import { useBlocker } from "@tanstack/react-router";
import { type ReactNode, useState } from "react";
import { type ApiRequest, hasStatus, type Need, useAccess, useReadOnlyReason, useRequest } from "../../api";
import {
  Button,
  Command,
  Dialog,
  Diff,
  ErrorNotice,
  Loaded,
  messageOf,
  Notice,
  Progress,
  Segments,
  Text,
  TextBlock,
  TextField,
} from "../../ui";
import { changedKeys, type Document, type Edit, saveObject, toYaml } from "../catalog/object";
import { commandOf } from "../define";
import { fieldNamedInError } from "../errors";
import { useRun } from "../run";
import { dropClearedKeys, fillOmittedFields, fromYaml, pickFields, rebase } from "./draft";
import { KeysForm, type KeysFormProps } from "./KeysForm";
import { useKeys } from "./keys";

/** `inherited` holds the values that apply unless the object sets its own, such as those of profiles. */
export interface EditorProps extends Pick<KeysFormProps, "inherited" | "instanceType"> {
  /** The request that reads the object. The editor saves it with a `PUT` to the same URL. */
  source: ApiRequest;
  name: string;
  project?: string | undefined;
  /** The permission for editing. Without it, the editor is read-only. */
  need: Need;
  /** The name under which `/1.0/metadata/configuration` lists the object's keys, if it has any. */
  entity?: string;
  /**
   * The fields that the `PUT` accepts. Default: description and config. Other fields are edited as YAML or through
   * `extra`.
   */
  fields?: readonly string[];
  /**
   * The editor shows the equivalent command, `basalt NOUN… set|edit WORDS…`. `noun` is the subcommand for this kind of
   * object. `words` are the arguments that identify the object, by default its name.
   */
  noun: string[];
  words?: string[];
  /** False if the `basalt` client has only `edit` for this kind of object, and no `set`. */
  settable?: boolean;
  /** Whether the object is a running instance. Changes to keys without live update then need a restart. */
  running?: boolean;
  /** Renders additional controls above the keys. */
  extra?: (draft: Document, onChange: (draft: Document) => void, disabled: boolean) => ReactNode;
}

/** One version of the object on the server: its editable fields (`document`), and its ETag. */
interface Version {
  document: Document;
  etag: string;
}

const DEFAULT_FIELDS = ["description", "config"];

export function ObjectEditor(props: EditorProps) {
  const query = useRequest(props.source);
  const versionOf = (data: unknown) => ({
    document: pickFields(data, props.fields ?? DEFAULT_FIELDS),
    etag: query.etag ?? "",
  });
  return (
    <Loaded query={query}>{(data) => <Editor {...props} stored={versionOf(data)} reload={query.refetch} />}</Loaded>
  );
}

/**
 * Holds the user's unsaved changes (`draft`) and the version on which they are based (`base`). Without changes, the
 * draft follows the server's version. `after` is the document to save, `text` is its YAML, and `invalid` is the error
 * from parsing the YAML.
 */
function useDraft(stored: Version) {
  const [storedEdit, setStoredEdit] = useState<{ base: Version; draft: Document; text?: string; invalid?: unknown }>();
  const isUndone =
    storedEdit &&
    !storedEdit.invalid &&
    toYaml(dropClearedKeys(storedEdit.draft, storedEdit.base.document)) === toYaml(storedEdit.base.document);
  // If the user has undone all changes and the server has a newer version, drop the edit and follow the server again.
  const activeEdit = isUndone && storedEdit.base.etag !== stored.etag ? undefined : storedEdit;
  const { base, draft } = activeEdit ?? { base: stored, draft: stored.document };
  const after = dropClearedKeys(draft, base.document);
  const isDirty = Boolean(activeEdit?.invalid) || toYaml(after) !== toYaml(base.document);
  useBlocker({
    disabled: !isDirty,
    shouldBlockFn: ({ action }) => action !== "REPLACE" && !window.confirm("Discard the unsaved changes?"),
  });
  const changeYaml = (text: string) => {
    try {
      setStoredEdit({
        base,
        draft: fillOmittedFields(fromYaml(text, Object.keys(base.document)), base.document),
        text,
      });
    } catch (invalid) {
      setStoredEdit({ base, draft, text, invalid });
    }
  };
  return {
    base,
    draft,
    after,
    isDirty,
    changeYaml,
    text: activeEdit?.text ?? toYaml(after),
    invalid: activeEdit?.invalid,
    change: (draft: Document) => setStoredEdit({ base, draft }),
    discard: () => setStoredEdit(undefined),
    merge: () => setStoredEdit({ base: stored, draft: rebase(base.document, after, stored.document).merged }),
  };
}

function Editor({ stored, reload, ...props }: EditorProps & { stored: Version; reload: () => Promise<unknown> }) {
  const { name, project, noun, words = [name], settable = true, entity, inherited, instanceType } = props;
  const { base, draft, after, isDirty, text, invalid, changeYaml, change, discard, merge } = useDraft(stored);
  const [view, setView] = useState(entity || props.extra ? "Form" : "YAML");
  const [isReviewing, setIsReviewing] = useState(false);
  const { run, busy, error, clearError } = useRun(saveObject);
  const disabled = !useAccess().can(props.need, project);
  // The reason why saving is impossible at the moment, if there is one.
  const blocked = useReadOnlyReason() ?? (invalid ? "The YAML is not valid" : undefined);
  const edit: Edit = {
    name,
    project,
    noun,
    words,
    settable,
    url: props.source.url,
    etag: base.etag,
    before: base.document,
    after,
  };
  const save = async () => {
    const isSaved = await run(edit, {});
    await reload();
    if (isSaved) discard();
    setIsReviewing(false);
  };
  const hasConflict = hasStatus(error, 412);
  // The configuration key that the server's error is about, if any. The form shows the error at that key.
  const failedKey = view === "Form" && fieldNamedInError(error, Object.keys(draft.config ?? {}));
  return (
    <div className="editor stack">
      <Segments
        label="View"
        options={["Form", "YAML"]}
        value={view}
        onChange={(newView) => !invalid && setView(newView)}
      />
      {view === "YAML" && disabled && <TextBlock label="YAML">{text}</TextBlock>}
      {view === "YAML" && !disabled && (
        <TextField
          label="YAML"
          hideLabel
          mono
          rows={Math.min(32, Math.max(12, text.split("\n").length + 1))}
          value={text}
          onChange={changeYaml}
          error={invalid ? messageOf(invalid) : undefined}
        />
      )}
      {view === "Form" && (
        <>
          {draft.description !== undefined && (
            <TextField
              label="Description"
              value={draft.description}
              rows={base.document.description?.includes("\n") ? 3 : undefined}
              disabled={disabled}
              onChange={(description) => change({ ...draft, description })}
            />
          )}
          {props.extra?.(draft, change, disabled)}
          {draft.config && (
            <KeysForm
              {...{ entity, inherited, instanceType, disabled, error }}
              value={draft.config}
              stored={base.document.config}
              onChange={(config) => change({ ...draft, config })}
            />
          )}
        </>
      )}
      {isDirty && (
        <div className="editor-bar stack tight">
          {!failedKey && !hasConflict && <ErrorNotice error={error} onDismiss={clearError} />}
          <div className="row wrap">
            <strong className="grow">{failedKey ? <Text>Not saved: see {failedKey}</Text> : "Unsaved changes"}</strong>
            <Button
              onPress={() => {
                discard();
                clearError();
              }}
            >
              Discard
            </Button>
            <Button variant="primary" disabled={blocked} onPress={() => setIsReviewing(true)}>
              Review and save
            </Button>
          </div>
        </div>
      )}
      {isReviewing && (
        <ReviewDialog
          {...props}
          edit={edit}
          busy={Boolean(busy)}
          blocked={blocked}
          onSave={save}
          onClose={() => setIsReviewing(false)}
        />
      )}
      {hasConflict && !isReviewing && (
        <ConflictDialog
          edit={edit}
          serverDocument={stored.document}
          onClose={clearError}
          onMerge={() => {
            merge();
            clearError();
            setIsReviewing(true);
          }}
        />
      )}
    </div>
  );
}

interface ReviewProps extends EditorProps {
  edit: Edit;
  busy: boolean;
  /** The reason why saving is impossible at the moment, if there is one. */
  blocked: string | undefined;
  onSave: () => void;
  onClose: () => void;
}

function ReviewDialog({ edit, entity, running, busy, blocked, onSave, onClose }: ReviewProps) {
  const { describe } = useKeys(entity);
  const keysNeedingRestart = running
    ? Object.keys(changedKeys(edit.before, edit.after)).filter((key) => describe(key).liveupdate === "no")
    : [];
  const buttons = (
    <>
      <Button onPress={onClose}>Back</Button>
      <Button submit autoFocus variant="primary" disabled={busy || blocked}>
        Save
      </Button>
    </>
  );
  return (
    <Dialog
      title={`Save changes to ${edit.name}`}
      wide
      onClose={onClose}
      onSubmit={onSave}
      buttons={buttons}
      foot={<Command text={commandOf(saveObject, edit)} />}
    >
      <Diff label="Changes" before={toYaml(edit.before)} after={toYaml(edit.after)} />
      {keysNeedingRestart.length > 0 && (
        <Notice tone="warning" title="Needs a restart">
          The guest gets these at its next start: {keysNeedingRestart.join(", ")}
        </Notice>
      )}
      {busy && <Progress text="Saving…" />}
    </Dialog>
  );
}

function ConflictDialog({
  edit,
  serverDocument,
  onClose,
  onMerge,
}: {
  edit: Edit;
  serverDocument: Document;
  onClose: () => void;
  onMerge: () => void;
}) {
  const baseYaml = toYaml(edit.before);
  // `rebase` is a three-way merge. `overridden` lists the values that both the user and the server have changed.
  const { overridden } = rebase(edit.before, edit.after, serverDocument);
  const buttons = (
    <>
      <Button onPress={onClose}>Back</Button>
      <Button submit variant="primary">
        Combine and review
      </Button>
    </>
  );
  return (
    <Dialog title={`${edit.name} has changed meanwhile`} wide onClose={onClose} onSubmit={onMerge} buttons={buttons}>
      <p>Nothing was saved. Combining keeps both sets of changes.</p>
      {overridden.length > 0 && (
        <Notice tone="warning" title="Both have changed these values, and combining keeps yours">
          <Text>{overridden.join(", ")}</Text>
        </Notice>
      )}
      <div className="stack tight">
        <h3>Changes on the server</h3>
        <Diff label="Changes on the server" before={baseYaml} after={toYaml(serverDocument)} />
      </div>
      <div className="stack tight">
        <h3>Your changes</h3>
        <Diff label="Your changes" before={baseYaml} after={toYaml(edit.after)} />
      </div>
    </Dialog>
  );
}
