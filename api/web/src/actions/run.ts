import { type FunctionComponent, useEffect, useRef, useState } from "react";
import { type Observer, type Operation, perform, recheck, refresh, useAccess, useReadOnly } from "../api";
import { createStore } from "../store";
import { messageOf, navigate, notify } from "../ui";
import { type Action, type Input, inputOf, requestsOf, type Target } from "./define";

export interface PreviewProps<T, I = Input> {
  target: T;
  input: I;
  /** Call it from an effect with the reason why the action must not run, or with `undefined`. */
  onBlock: (reason: string | undefined) => void;
  /** Call it from an effect with what makes the action follow the plan that is shown. */
  onPlan: (plan: ShownPlan | undefined) => void;
}

export interface ShownPlan {
  /** Replaces input, so that the request names what the plan has chosen. */
  input?: Input;
  /** Reads the plan again, after the action has failed. */
  renew?: () => unknown;
}

/** An action, and what a page adds to it for one place. */
export interface Offer<T> extends Action<T> {
  /** Shown below the fields: a plan, for example. */
  Preview?: FunctionComponent<PreviewProps<T>>;

  /** Values instead of the initial ones. */
  preset?: Partial<Input>;
  onDone?: () => void;
  example?: { input?: Partial<Input> };
}

/** Adds a view to the dialog of an action. */
export function withPreview<T, I extends Input, R>(
  action: Action<T, I, R>,
  Preview: FunctionComponent<PreviewProps<T, I>>,
): Offer<T> {
  // The dialog passes on the input that the same action made.
  return { ...action, Preview: Preview as FunctionComponent<PreviewProps<T>> };
}

/** Returns a function that tells whether an action is shown for a target, and why it cannot run. */
export function useAvailability() {
  const { can, has } = useAccess();
  const readOnly = useReadOnly();
  return <T extends Target>(action: Action<T>, target: T) => {
    const permitted =
      (action.need === "nothing" || can(action.need, target.project)) && (!action.extension || has(action.extension));
    return {
      permitted,
      shown: permitted && (action.applies?.(target) ?? true),
      blocked: readOnly ?? (action.blocked?.(target) || undefined),
    };
  };
}

export function titleOf<T extends Target>(action: Action<T>, target: T): string {
  return action.title?.(target) ?? `${action.label} ${target.name ?? ""}`.trim();
}

/** Sends an action's requests, and returns the result of the last one. A second attempt skips those in `done`. */
export async function execute<T>(
  action: Action<T>,
  target: T,
  input: Input,
  observer?: Observer,
  done = new Set<string>(),
): Promise<unknown> {
  let result: unknown;
  const requests = requestsOf(action, target, input);
  for (const [index, request] of requests.entries()) {
    if (done.has(JSON.stringify(request))) continue;
    result = await perform(request, observer).catch((error) => {
      throw index === 0
        ? error
        : new Error(`Step ${index + 1} of ${requests.length} failed; the earlier ones are done.\n${messageOf(error)}`);
    });
    if (index < requests.length - 1) done.add(JSON.stringify(request));
  }
  done.clear();
  return result;
}

/** What is open: a dialog for an action, or a result that is shown once. */
export const dialog = createStore<{ id: number; action: Offer<Target>; targets: Target[] } | undefined>(undefined);
export const revealed = createStore<({ title: string } & ReturnType<NonNullable<Action<Target>["reveal"]>>)[]>([]);

/** Shows the outcome. The next page is opened only if the user still waits for it. */
async function conclude<T>(action: Offer<T>, target: T, input: Input, result: unknown, waiting: () => boolean) {
  const title = action.done(target, input);
  const secret = action.reveal?.(result, target, input);
  if (secret) revealed.set([...revealed.get(), { title, ...secret }]);
  else notify(title);
  if (action.need === "tenancy" || action.need === "cluster") await recheck();
  const next = waiting() && action.next?.(target, input);
  if (next) navigate(next);
  if (waiting()) action.onDone?.();
  // The page that is being left may show an object that is gone.
  setTimeout(refresh, next || action.onDone ? 200 : 0);
}

/** Forgets the type of an action's targets. The caller keeps the action together with targets of that type. */
export function erase<T extends Target>(action: Offer<T>): Offer<Target> {
  return action as unknown as Offer<Target>;
}

let opened = 0;

export function openDialog<T extends Target>(action: Offer<T>, targets: T[]) {
  dialog.set({ id: ++opened, action: erase(action), targets });
}

export function asks<T>(action: Offer<T>): boolean {
  return Boolean(action.fields || action.confirm || action.Preview);
}

/** Opens the action's dialog, or runs it if there is nothing to ask. */
export function startAction<T extends Target>(action: Offer<T>, target: T) {
  if (asks(action)) return openDialog(action, [target]);
  const [input, page] = [inputOf(action, target, action.preset), location.pathname];
  execute(action, target, input).then(
    (result) => conclude(action, target, input, result, () => location.pathname === page),
    (error) => notify(`${titleOf(action, target)} failed`, error),
  );
}

interface RunState {
  busy?: boolean;
  progress?: string;
  operation?: Operation;
  error?: unknown;
}

/** Runs an action from a form. If the form is closed meanwhile, the action continues, and an error becomes a notification. */
export function useRun<T extends Target>(action: Offer<T>) {
  const [state, setState] = useState<RunState>({});
  const mounted = useRef(true);
  const done = useRef(new Set<string>()).current;
  const upload = useRef<AbortController>(undefined);
  useEffect(() => {
    mounted.current = true;
    return () => {
      mounted.current = false;
    };
  }, []);
  /** Resolves to whether it succeeded. */
  const run = async (target: T, input: Input): Promise<boolean> => {
    if (upload.current) return false;
    upload.current = new AbortController();
    setState({ busy: true });
    try {
      const result = await execute(
        action,
        target,
        input,
        {
          signal: upload.current.signal,
          onProgress: (progress) => setState((old) => ({ ...old, progress })),
          onOperation: (operation) => setState((old) => ({ ...old, operation })),
        },
        done,
      );
      await conclude(action, target, input, result, () => mounted.current);
      setState({});
      return true;
    } catch (error) {
      if (!mounted.current) notify(`${titleOf(action, target)} failed`, error);
      setState({ error });
      return false;
    } finally {
      upload.current = undefined;
    }
  };
  return {
    ...state,
    run,
    abortUpload: () => upload.current?.abort(),
    clearError: () => setState(({ error: _, ...rest }) => rest),
  };
}
