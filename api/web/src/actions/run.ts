// Runs the actions that `catalog/` declares: checks their availability, sends their requests, and reports the outcome.
// An action is a change that the user can request, such as stopping an instance. Its target is the object that it
// applies to, and its input is the values of its form.
import { type FunctionComponent, useEffect, useRef, useState } from "react";
import {
  type Observer,
  type Operation,
  perform,
  recheckSession,
  refreshQueries,
  useAccess,
  useReadOnlyReason,
} from "../api";
import { createStore } from "../store";
import { messageOf, navigate, notify } from "../ui";
import { type Action, type Input, initialInputOf, requestsOf, type Target } from "./define";

/** The properties of a preview, a component that shows in the dialog what the action would do. */
export interface PreviewProps<T, I = Input> {
  target: T;
  input: I;
  /** The preview calls this from an effect, with the reason why the action must not run, or with `undefined`. */
  onBlock: (reason: string | undefined) => void;
  /** The preview calls this from an effect, so that the action carries out the plan that is displayed. */
  onPlan: (plan: ShownPlan | undefined) => void;
}

/** The plan that a preview displays: what the server would do, such as the member to which an instance would move. */
export interface ShownPlan {
  /** Overrides form values, so that the request contains the plan's choices. */
  input?: Input;
  /** Reads the plan again, after the action has failed. */
  renew?: () => unknown;
}

/** An action as a page offers it, with that page's additions. */
export interface OfferedAction<T> extends Action<T> {
  /** Shown below the fields: a plan, for example. */
  Preview?: FunctionComponent<PreviewProps<T>>;

  /** Overrides the action's initial form values. */
  preset?: Partial<Input>;
  onDone?: () => void;
  /** Sample form values for the equivalent `basalt` command that can be shown below the action's button. */
  example?: { input?: Partial<Input> };
}

/** Adds a preview to the dialog of an action. */
export function withPreview<T, I extends Input, R>(
  action: Action<T, I, R>,
  Preview: FunctionComponent<PreviewProps<T, I>>,
): OfferedAction<T> {
  // The cast is safe, because the dialog passes the preview the input of this same action.
  return { ...action, Preview: Preview as FunctionComponent<PreviewProps<T>> };
}

/**
 * Returns a function that tells whether an action is permitted and shown for a target, and why it is blocked, if it is.
 */
export function useAvailability() {
  const { can, hasExtension } = useAccess();
  const readOnly = useReadOnlyReason();
  return <T extends Target>(action: Action<T>, target: T) => {
    const isPermitted =
      (action.need === "nothing" || can(action.need, target.project)) &&
      (!action.extension || hasExtension(action.extension));
    return {
      permitted: isPermitted,
      shown: isPermitted && (action.applies?.(target) ?? true),
      blocked: readOnly ?? (action.blocked?.(target) || undefined),
    };
  };
}

export function titleOf<T extends Target>(action: Action<T>, target: T): string {
  return action.title?.(target) ?? `${action.label} ${target.name ?? ""}`.trim();
}

/**
 * Sends an action's requests in order, and returns the result of the last one. A retry skips the requests that are
 * recorded in `completedRequests`.
 */
export async function execute<T>(
  action: Action<T>,
  target: T,
  input: Input,
  observer?: Observer,
  completedRequests = new Set<string>(),
): Promise<unknown> {
  let result: unknown;
  const requests = requestsOf(action, target, input);
  for (const [index, request] of requests.entries()) {
    if (completedRequests.has(JSON.stringify(request))) continue;
    result = await perform(request, observer).catch((error) => {
      throw index === 0
        ? error
        : new Error(`Step ${index + 1} of ${requests.length} failed; the earlier ones are done.\n${messageOf(error)}`);
    });
    if (index < requests.length - 1) completedRequests.add(JSON.stringify(request));
  }
  completedRequests.clear();
  return result;
}

/** The open action dialog, if any. */
export const dialogStore = createStore<{ id: number; action: OfferedAction<Target>; targets: Target[] } | undefined>(
  undefined,
);
/** Secrets that actions have returned and that the user has not dismissed yet. */
export const pendingSecrets = createStore<({ title: string } & ReturnType<NonNullable<Action<Target>["reveal"]>>)[]>(
  [],
);

/**
 * Shows the action's success message, which `done` returns. If `reveal` finds a secret in the result, such as a token,
 * shows the message together with that secret. Opens the action's `next` page only if the user still waits for the
 * action, and has not left its form or page.
 */
async function reportSuccess<T>(
  action: OfferedAction<T>,
  target: T,
  input: Input,
  result: unknown,
  isUserWaiting: () => boolean,
) {
  const title = action.done(target, input);
  const secret = action.reveal?.(result, target, input);
  if (secret) pendingSecrets.set([...pendingSecrets.get(), { title, ...secret }]);
  else notify(title);
  // An action that requires one of these rights may have changed the user's own rights, so the session is read again.
  if (action.need === "tenancy" || action.need === "cluster") await recheckSession();
  const nextPage = isUserWaiting() && action.next?.(target, input);
  if (nextPage) navigate(nextPage);
  if (isUserWaiting()) action.onDone?.();
  // If the page is about to change, wait 200 ms before the displayed data is reloaded. Otherwise the previous page
  // could request an object that the action has removed.
  setTimeout(refreshQueries, nextPage || action.onDone ? 200 : 0);
}

/** Erases the target type of an action. The caller must keep the action together with targets of the original type. */
export function eraseTargetType<T extends Target>(action: OfferedAction<T>): OfferedAction<Target> {
  return action as unknown as OfferedAction<Target>;
}

let lastDialogId = 0;

export function openDialog<T extends Target>(action: OfferedAction<T>, targets: T[]) {
  dialogStore.set({ id: ++lastDialogId, action: eraseTargetType(action), targets });
}

export function needsDialog<T>(action: OfferedAction<T>): boolean {
  return Boolean(action.fields || action.confirm || action.Preview);
}

/** Opens the action's dialog, or runs the action at once if it needs no dialog. */
export function startAction<T extends Target>(action: OfferedAction<T>, target: T) {
  if (needsDialog(action)) return openDialog(action, [target]);
  const input = initialInputOf(action, target, action.preset);
  const page = location.pathname;
  execute(action, target, input).then(
    (result) => reportSuccess(action, target, input, result, () => location.pathname === page),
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
export function useRun<T extends Target>(action: OfferedAction<T>) {
  const [state, setState] = useState<RunState>({});
  const isMounted = useRef(true);
  const completedRequests = useRef(new Set<string>()).current;
  const abortController = useRef<AbortController>(undefined);
  useEffect(() => {
    isMounted.current = true;
    return () => {
      isMounted.current = false;
    };
  }, []);
  /** Resolves to whether the action succeeded. */
  const run = async (target: T, input: Input): Promise<boolean> => {
    if (abortController.current) return false;
    abortController.current = new AbortController();
    setState({ busy: true });
    try {
      const result = await execute(
        action,
        target,
        input,
        {
          signal: abortController.current.signal,
          onProgress: (progress) => setState((previous) => ({ ...previous, progress })),
          onOperation: (operation) => setState((previous) => ({ ...previous, operation })),
        },
        completedRequests,
      );
      await reportSuccess(action, target, input, result, () => isMounted.current);
      setState({});
      return true;
    } catch (error) {
      if (!isMounted.current) notify(`${titleOf(action, target)} failed`, error);
      setState({ error });
      return false;
    } finally {
      abortController.current = undefined;
    }
  };
  return {
    ...state,
    run,
    abortUpload: () => abortController.current?.abort(),
    clearError: () => setState(({ error: _, ...rest }) => rest),
  };
}
