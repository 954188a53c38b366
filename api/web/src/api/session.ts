// The current identity, its permissions, and the server's capabilities. A login has two secrets: a cookie, and a
// "proof", which is kept in local storage and sent with each request.
import { createStore } from "../store";
import { hasStatus, PROOF_STORAGE_KEY, refusedRequestCount, send } from "./client";

import { refreshQueries } from "./queries";
import { type Result, request } from "./request";
import type { Need, Schema } from "./types";

type CurrentIdentity = Result<"get", "/1.0/auth/identities/current">;

export interface Session {
  server?: Schema<"Server">;
  /** Kept after the login has ended, so that the open page stays mounted. */
  identity?: CurrentIdentity;
  /** Whether the login has ended. */
  ended?: boolean;
  /** The error from reading the session, if that failed. */
  error?: unknown;
}

const session = createStore<Session>({});
export const useSession = session.useValue;

async function loadSession() {
  const previous = session.get();
  try {
    const server = (await send(request("get", "/1.0", {}))).data;
    if (server.auth !== "trusted") return session.set(previous.identity ? { ...previous, ended: true } : { server });
    const identity = (await send(request("get", "/1.0/auth/identities/current", {}))).data;
    // Reload, so that no data or input of one identity is visible to another.
    if (previous.identity && identityKey(previous.identity) !== identityKey(identity)) return location.reload();
    if (JSON.stringify(previous) !== JSON.stringify({ server, identity })) session.set({ server, identity });
    if (previous.ended) refreshQueries();
  } catch (error) {
    if (!previous.identity) session.set({ ...previous, error });
    else if (hasStatus(error, 401)) session.set({ ...previous, ended: true });
  }
}

const identityKey = (identity: CurrentIdentity) => `${identity.authentication_method}/${identity.id}`;

let lastCheck = Promise.resolve();
let isCheckQueued = false;

/** Reads the session again. Calls that arrive during a check share the next check. */
export function recheckSession(): Promise<void> {
  if (!isCheckQueued) {
    isCheckQueued = true;
    lastCheck = lastCheck.then(() => {
      isCheckQueued = false;
      return loadSession();
    });
  }
  return lastCheck;
}

/** Starts to keep the session current. */
export function keepSessionCurrent() {
  let lastRefusalAt = 0;
  // A refused request may mean that the login has ended, so it triggers a check. The check itself may be refused, which
  // must not trigger another check at once.
  refusedRequestCount.subscribe(() => {
    if (Date.now() - lastRefusalAt > 500) recheckSession();
    lastRefusalAt = Date.now();
  });
  // Another tab has logged in or out.
  window.addEventListener("storage", ({ key }) => key === PROOF_STORAGE_KEY && recheckSession());
  window.addEventListener("focus", recheckSession);
  setInterval(recheckSession, 30_000);
  recheckSession();
}

export function storeProof(proof: string) {
  localStorage.setItem(PROOF_STORAGE_KEY, proof);
}

/** Whether the identity comes from a login, which can be ended, and not from a client certificate. */
export function hasLogin(): boolean {
  return localStorage.getItem(PROOF_STORAGE_KEY) !== null;
}

export async function logOut() {
  await send(request("delete", "/1.0/auth/logins/{id}", { id: "current" })).catch((error) => {
    if (!hasStatus(error, 401)) throw error;
  });
  localStorage.removeItem(PROOF_STORAGE_KEY);
}

/** What the identity may do, and what the server offers. */
export function useAccess() {
  const { server, identity } = useSession();
  const projects = identity?.needs.projects ?? {};
  /** Whether the identity has the permission in `project` or, without a project, on the whole server. */
  const can = (need: Need, project?: string) =>
    Boolean(
      identity?.needs.server.includes(need) ||
        (project && Object.hasOwn(projects, project) && projects[project]?.includes(need)),
    );
  return {
    can,
    canAnywhere: (need: Need) => can(need) || Object.values(projects).some((needs) => needs.includes(need)),
    /** Whether `api_extensions` has this entry. */
    hasExtension: (extension: string) => server?.api_extensions.includes(extension) ?? false,
    /** The projects that the identity may view. */
    projects: Object.keys(projects),
  };
}

export type Permissions = ReturnType<typeof useAccess>;
