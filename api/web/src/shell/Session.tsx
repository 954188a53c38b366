import { useLocation } from "@tanstack/react-router";
import { type ComponentType, type ReactNode, Suspense, useEffect } from "react";
import { ActionHost } from "../actions";
import { followEvents, followInstances, recheckSession, useAccess, useSession } from "../api";
import { Loaded, Notifications } from "../ui";

/** The login page. With `isRelogin`, it is a dialog over the page whose login has ended. */
export type LoginPage = ComponentType<{ isRelogin?: boolean }>;

/**
 * Shows the login page until the user is logged in, and then keeps the event and instance streams open. `Loaded` shows
 * a placeholder or the error until the server has answered. `ActionHost` renders the dialogs of actions, such as the
 * migration of an instance.
 */
export function Session({ Login, children }: { Login: LoginPage; children: ReactNode }) {
  const { server, identity, ended: hasLoginEnded, error } = useSession();
  const isLoginPage = useLocation({ select: ({ pathname }) => /^(\/ui)?\/login$/.test(pathname) });
  const { canAnywhere, hasExtension } = useAccess();
  // `canAnywhere` tests whether the user has the right in at least one project.
  const shouldFollowEvents = !hasLoginEnded && !isLoginPage && canAnywhere("view");
  const shouldFollowInstances = shouldFollowEvents && hasExtension("instance_watch");
  useEffect(() => (shouldFollowEvents ? followEvents() : undefined), [shouldFollowEvents]);
  useEffect(() => (shouldFollowInstances ? followInstances() : undefined), [shouldFollowInstances]);
  if (!server)
    return (
      <main className="page">
        <Loaded query={{ data: undefined, error, refetch: recheckSession }}>{() => null}</Loaded>
      </main>
    );
  return (
    <>
      {identity && !isLoginPage ? (
        <>
          {children}
          <ActionHost />
        </>
      ) : (
        <Suspense>
          <Login />
        </Suspense>
      )}
      {hasLoginEnded && !isLoginPage && (
        <Suspense>
          <Login isRelogin />
        </Suspense>
      )}
      <Notifications />
    </>
  );
}
