// Exports what the pages use from this directory. The editors are loaded on first use.
//
// An `Action` describes something that a user can do to an object, its `Target`: the fields of its form, whose values
// are the `Input`, its API requests, and the equivalent command line (`commandOf`). An `OfferedAction` is an action
// with the additions of one page, such as a preview. `useRun` runs an action from a form. `Inherited` holds the
// configuration values that apply unless an object sets its own, such as those from profiles.
import { lazy, Suspense } from "react";
import { Skeleton } from "../ui";
import type { KeysFormProps } from "./editor/KeysForm";
import type { EditorProps } from "./editor/ObjectEditor";

export * from "./controls";
export {
  type Action,
  basaltCommandLine,
  commandOf,
  type Field,
  type Input,
  initialInputOf,
  type Target,
} from "./define";
export type { Inherited } from "./editor/keys";
export { fieldNamedInError } from "./errors";
export { Fields } from "./Fields";
export {
  eraseTargetType,
  type OfferedAction,
  openDialog,
  type PreviewProps,
  startAction,
  titleOf,
  useAvailability,
  useRun,
  withPreview,
} from "./run";

const LazyObjectEditor = lazy(async () => ({ default: (await import("./editor/ObjectEditor")).ObjectEditor }));
const LazyKeysForm = lazy(async () => ({ default: (await import("./editor/KeysForm")).KeysForm }));

/** Shows and edits any object that has configuration keys. */
export function ObjectEditor(props: EditorProps) {
  return (
    <Suspense fallback={<Skeleton />}>
      <LazyObjectEditor key={props.source.url} {...props} />
    </Suspense>
  );
}

/** Edits the configuration keys of an object that does not exist yet. */
export function KeysForm(props: KeysFormProps) {
  return (
    <Suspense fallback={<Skeleton />}>
      <LazyKeysForm {...props} />
    </Suspense>
  );
}
