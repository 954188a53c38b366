import { useBlocker } from "@tanstack/react-router";
import { type ReactNode, useState } from "react";
import { type ApiRequest, hasStatus, type Need, useAccess, useReadOnly, useRequest } from "../../api";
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
import { fieldOf } from "../errors";
import { useRun } from "../run";
import { complete, fromYaml, pick, rebase, tidy } from "./draft";
import { KeysForm, type KeysFormProps } from "./KeysForm";
import { useKeys } from "./keys";

export interface EditorProps extends Pick<KeysFormProps, "inherited" | "instanceType"> {
  /** The `GET` of the object; it is saved with a `PUT` to the same URL. */
  source: ApiRequest;
  name: string;
  project?: string | undefined;
  /** Without it, the object is only shown. */
  need: Need;
  /** The kind of object in `/1.0/metadata/configuration`, if it has keys. */
  entity?: string;
  /** The fields that the `PUT` takes. Default: description and config. Others are edited as YAML, or by `extra`. */
  fields?: readonly string[];
  /** The command is `basalt NOUN… set|edit WORDS…`. The words default to the name. */
  noun: string[];
  words?: string[];
  /** False if the command has only `edit`. */
  settable?: boolean;
  /** A guest is running, so keys that are not live need a restart. */
  running?: boolean;
  /** More controls, above the keys. */
  extra?: (draft: Document, onChange: (draft: Document) => void, disabled: boolean) => ReactNode;
}

interface Version {
  document: Document;
  etag: string;
}

const FIELDS = ["description", "config"];

export function ObjectEditor(props: EditorProps) {
  const query = useRequest(props.source);
  const version = (data: unknown) => ({ document: pick(data, props.fields ?? FIELDS), etag: query.etag ?? "" });
  return <Loaded query={query}>{(data) => <Editor {...props} stored={version(data)} reload={query.refetch} />}</Loaded>;
}

/** The user's changes, and the version that they started from. Without changes, it follows the server. */
function useDraft(stored: Version) {
  const [begun, setWork] = useState<{ base: Version; draft: Document; text?: string; invalid?: unknown }>();
  const isUndone =
    begun && !begun.invalid && toYaml(tidy(begun.draft, begun.base.document)) === toYaml(begun.base.document);
  const work = isUndone && begun.base.etag !== stored.etag ? undefined : begun;
  const { base, draft } = work ?? { base: stored, draft: stored.document };
  const after = tidy(draft, base.document);
  const dirty = Boolean(work?.invalid) || toYaml(after) !== toYaml(base.document);
  useBlocker({
    disabled: !dirty,
    shouldBlockFn: ({ action }) => action !== "REPLACE" && !window.confirm("Discard the unsaved changes?"),
  });
  const type = (text: string) => {
    try {
      setWork({ base, draft: complete(fromYaml(text, Object.keys(base.document)), base.document), text });
    } catch (invalid) {
      setWork({ base, draft, text, invalid });
    }
  };
  return {
    base,
    draft,
    after,
    dirty,
    type,
    text: work?.text ?? toYaml(after),
    invalid: work?.invalid,
    change: (draft: Document) => setWork({ base, draft }),
    discard: () => setWork(undefined),
    merge: () => setWork({ base: stored, draft: rebase(base.document, after, stored.document).merged }),
  };
}

function Editor({ stored, reload, ...props }: EditorProps & { stored: Version; reload: () => Promise<unknown> }) {
  const { name, project, noun, words = [name], settable = true, entity, inherited, instanceType } = props;
  const { base, draft, after, dirty, text, invalid, type, change, discard, merge } = useDraft(stored);
  const [view, setView] = useState(entity || props.extra ? "Form" : "YAML");
  const [reviewing, setReviewing] = useState(false);
  const { run, busy, error, clearError } = useRun(saveObject);
  const disabled = !useAccess().can(props.need, project);
  const blocked = useReadOnly() ?? (invalid ? "The YAML is not valid" : undefined);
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
    const saved = await run(edit, {});
    await reload();
    if (saved) discard();
    setReviewing(false);
  };
  const conflict = hasStatus(error, 412);
  const atKey = view === "Form" && fieldOf(error, Object.keys(draft.config ?? {}));
  return (
    <div className="editor stack">
      <Segments label="View" options={["Form", "YAML"]} value={view} onChange={(next) => !invalid && setView(next)} />
      {view === "YAML" && disabled && <TextBlock label="YAML">{text}</TextBlock>}
      {view === "YAML" && !disabled && (
        <TextField
          label="YAML"
          hideLabel
          mono
          rows={Math.min(32, Math.max(12, text.split("\n").length + 1))}
          value={text}
          onChange={type}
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
      {dirty && (
        <div className="editor-bar stack tight">
          {!atKey && !conflict && <ErrorNotice error={error} onDismiss={clearError} />}
          <div className="row wrap">
            <strong className="grow">{atKey ? <Text>Not saved: see {atKey}</Text> : "Unsaved changes"}</strong>
            <Button
              onPress={() => {
                discard();
                clearError();
              }}
            >
              Discard
            </Button>
            <Button variant="primary" disabled={blocked} onPress={() => setReviewing(true)}>
              Review and save
            </Button>
          </div>
        </div>
      )}
      {reviewing && (
        <Review
          {...props}
          edit={edit}
          busy={Boolean(busy)}
          blocked={blocked}
          onSave={save}
          onClose={() => setReviewing(false)}
        />
      )}
      {conflict && !reviewing && (
        <Conflict
          edit={edit}
          theirs={stored.document}
          onClose={clearError}
          onMerge={() => {
            merge();
            clearError();
            setReviewing(true);
          }}
        />
      )}
    </div>
  );
}

interface ReviewProps extends EditorProps {
  edit: Edit;
  busy: boolean;
  blocked: string | undefined;
  onSave: () => void;
  onClose: () => void;
}

function Review({ edit, entity, running, busy, blocked, onSave, onClose }: ReviewProps) {
  const { describe } = useKeys(entity);
  const later = running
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
      {later.length > 0 && (
        <Notice tone="warning" title="Needs a restart">
          The guest gets these at its next start: {later.join(", ")}
        </Notice>
      )}
      {busy && <Progress text="Saving…" />}
    </Dialog>
  );
}

function Conflict({
  edit,
  theirs,
  onClose,
  onMerge,
}: {
  edit: Edit;
  theirs: Document;
  onClose: () => void;
  onMerge: () => void;
}) {
  const before = toYaml(edit.before);
  const { overridden } = rebase(edit.before, edit.after, theirs);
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
        <Diff label="Changes on the server" before={before} after={toYaml(theirs)} />
      </div>
      <div className="stack tight">
        <h3>Your changes</h3>
        <Diff label="Your changes" before={before} after={toYaml(edit.after)} />
      </div>
    </Dialog>
  );
}
