// Tracks whether the console is in contact with a working cluster. If it is not, the console is read-only.
import { createStore } from "../store";

export interface Connection {
  /**
   * `lost`: the member is unreachable. `stale`: the member is catching up with the cluster. `no-quorum`: the member
   * responds, but the cluster refuses changes.
   */
  state: "live" | "lost" | "stale" | "no-quorum";
  /** When the data was last known to be current, in Unix milliseconds; `undefined` if it never was. */
  currentAt: number | undefined;
}

export const connection = createStore<Connection>({ state: "live", currentAt: undefined });

// Kept outside the store, so that the store notifies its subscribers only when `state` changes.
let currentAt: number | undefined;

/**
 * Records the state that a response, or a missing response, indicates. `ageSeconds` is the age of the member's data.
 */
export function recordConnectionState(state: Connection["state"], ageSeconds?: number | null) {
  if (state === "live" || typeof ageSeconds === "number") currentAt = Date.now() - (ageSeconds ?? 0) * 1000;
  if (state !== connection.get().state) connection.set({ state, currentAt });
}

const READ_ONLY_REASONS = {
  live: undefined,
  lost: "The server cannot be reached",
  stale: "This member is out of contact with the cluster",
  "no-quorum": "The cluster has no quorum",
};

export const useConnection = connection.useValue;

/** Returns the reason why changes are impossible at the moment, or `undefined` if they are possible. */
export function useReadOnlyReason(): string | undefined {
  return connection.useSelect(({ state }) => READ_ONLY_REASONS[state]);
}
