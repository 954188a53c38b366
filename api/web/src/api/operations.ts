// Tracks the server's operations, from their events and by polling. An operation of the class "task" does work and then
// ends; operations of the other classes stand for terminals and tokens.
import { createStore } from "../store";
import { ApiError, hasStatus, send, sendChange } from "./client";
import { type ApiRequest, request } from "./request";
import { upload } from "./transfer";
import type { Operation } from "./types";

/** Milliseconds between checks for missed events. The server forgets an operation 10 s after its end. */
const POLL_INTERVAL_MS = 3000;
/**
 * Milliseconds for which an ended operation is remembered. The event about its end may arrive before the response to
 * the request that started it.
 */
const ENDED_RETENTION_MS = 60_000;
/** Milliseconds for which changes are collected before components see them. */
const PUBLISH_DELAY_MS = 100;

const knownOperations = new Map<string, Operation>();
/** For each operation that a caller waits for, by id: the callback that receives its updates. */
const waiters = new Map<string, (operation: Operation) => void>();
const runningTasks = createStore<Operation[]>([]);
let isPublishScheduled = false;
let isPollScheduled = false;

/** In the API, status codes below 200 mean that an operation is in progress, and 200 that it has succeeded. */
const hasEnded = (operation: Operation) => operation.status_code >= 200;

/** A React hook that returns the tasks in progress, whoever started them. */
export const useOperations = runningTasks.useValue;

export function progressOf({ metadata }: Operation): string {
  const texts = Object.entries(metadata ?? {}).filter(
    ([key, text]) => key.endsWith("_progress") && typeof text === "string",
  );
  return String(texts.at(-1)?.[1] ?? "");
}

/** Records the latest state of an operation, and notifies the waiting caller and the components. */
export function recordOperation(operation: Operation) {
  const old = knownOperations.get(operation.id);
  if (old && hasEnded(old)) return;
  knownOperations.set(operation.id, operation);
  if (hasEnded(operation)) setTimeout(() => knownOperations.delete(operation.id), ENDED_RETENTION_MS);
  waiters.get(operation.id)?.(operation);
  if (!isPublishScheduled)
    setTimeout(() => {
      isPublishScheduled = false;
      runningTasks.set([...knownOperations.values()].filter((other) => other.class === "task" && !hasEnded(other)));
    }, PUBLISH_DELAY_MS);
  isPublishScheduled = true;
  if (!hasEnded(operation)) schedulePoll();
}

function schedulePoll() {
  if (isPollScheduled) return;
  isPollScheduled = true;
  setTimeout(async () => {
    const needsPolling = () =>
      [...knownOperations.values()].some(
        (operation) => !hasEnded(operation) && (operation.class === "task" || waiters.has(operation.id)),
      );
    if (needsPolling()) await reconcileOperations();
    isPollScheduled = false;
    if (needsPolling()) schedulePoll();
  }, POLL_INTERVAL_MS);
}

/**
 * Fetches the operations from the server, in case events about their start or end were missed. After a failure, the
 * next call tries again.
 */
export async function reconcileOperations() {
  const unlistedOperations = new Map([...knownOperations].filter(([, operation]) => !hasEnded(operation)));
  const listRequest: ApiRequest<Record<string, Operation[]>> = {
    method: "get",
    url: "/1.0/operations?all-projects=true&recursion=1",
  };
  const answer = await send(listRequest).catch(() => undefined);
  for (const operation of Object.values(answer?.data ?? {}).flat()) {
    unlistedOperations.delete(operation.id);
    recordOperation(operation);
  }
  for (const [id, operation] of unlistedOperations) {
    try {
      recordOperation((await send(request("get", "/1.0/operations/{id}", { id }))).data);
    } catch (error) {
      if (!hasStatus(error, 403, 404)) return;
      const err =
        "The server no longer knows this operation, so its result is unknown: check the object before you repeat it";
      recordOperation({ ...operation, status_code: 400, err });
    }
  }
}

/** Resolves when the operation has succeeded, and rejects with its error otherwise. */
export function waitForOperation(started: Operation, onProgress?: (text: string) => void): Promise<Operation> {
  recordOperation(started);
  return new Promise((resolve, reject) => {
    const update = (operation: Operation) => {
      if (!hasEnded(operation)) return onProgress?.(progressOf(operation));
      waiters.delete(operation.id);
      if (operation.status_code === 200) resolve(operation);
      else reject(new ApiError(operation.err || operation.status, 0, operation.err_cause ?? undefined));
    };
    waiters.set(started.id, update);
    update(knownOperations.get(started.id) ?? started);
  });
}

/** The callbacks and the abort signal of a caller of `perform`. */
export interface Observer {
  onProgress?: (text: string) => void;
  /** Called once the server has started an operation for the request. */
  onOperation?: (operation: Operation) => void;
  /** Aborts an upload. */
  signal?: AbortSignal;
}

/**
 * Sends a request that changes something, as an upload if its body is a file, and returns the data of the response. If
 * the request starts a task, waits for its end, and merges the fields of the ended operation into the result.
 */
export async function perform<T>(
  change: ApiRequest<T>,
  { onProgress, onOperation, signal }: Observer = {},
): Promise<T> {
  const { data, operation } = await (change.body instanceof Blob
    ? upload(change, onProgress, signal)
    : sendChange(change));
  if (operation?.class !== "task") return data;
  onOperation?.(operation);
  return Object.assign({}, data, await waitForOperation(operation, onProgress));
}
