// The login page: by password, by single sign-on, or through a one-time link. It is also shown as a dialog when a login
// has ended (`isRelogin`).
import { useEffect, useState } from "react";
import { recheckSession, request, storeProof, useRequest, useSession } from "../../api";

import { Logo } from "../../shell";
import {
  BASE_PATH,
  Button,
  Command,
  currentPath,
  Dialog,
  ErrorNotice,
  history,
  manualHref,
  Skeleton,
  Text,
  useSearchParam,
} from "../../ui";
import { LoginForm } from "./LoginForm";
import "./login.css";

/** A session storage key that is set while this tab is at the identity provider. Its value is the page to return to. */
const RETURN_PATH_KEY = "basalt.oidc";

/** Returns the secret in the URL's fragment, and removes it from the address bar and the history. */
function useLinkSecret(): string {
  const [link, setLink] = useState(location.hash.slice(1));
  useEffect(() => {
    const takeFromUrl = () => {
      if (!location.hash) return;
      setLink(location.hash.slice(1));
      history.replace(location.pathname + location.search);
    };
    takeFromUrl();
    window.addEventListener("hashchange", takeFromUrl);
    return () => window.removeEventListener("hashchange", takeFromUrl);
  }, []);
  return link;
}

/**
 * Stores `proof`, the secret that later requests must send in addition to the login cookie, and leaves the login page.
 */
async function completeLogin(proof: string, isRelogin?: boolean) {
  storeProof(proof);
  if (isRelogin || currentPath() !== "/login") return recheckSession();
  const returnPath = sessionStorage.getItem(RETURN_PATH_KEY);
  sessionStorage.removeItem(RETURN_PATH_KEY);
  // Loading a new document discards all data of an earlier identity.
  location.replace(returnPath?.startsWith(`${BASE_PATH}/`) ? returnPath : `${BASE_PATH}/`);
}

export default function LoginPage({ isRelogin }: { isRelogin?: boolean }) {
  const link = useLinkSecret();
  useEffect(() => {
    if (!isRelogin) document.title = "Log in · Basalt";
  }, [isRelogin]);
  if (isRelogin) {
    return (
      <Dialog title="Your login has ended">
        <p>Log in again, here or in another tab. The page behind this dialog keeps what you have entered.</p>
        <LoginMethods isRelogin />
      </Dialog>
    );
  }
  return (
    <main className="login">
      <Logo />
      <div className="login-card stack">
        {link ? (
          <LinkLogin key={link} link={link} />
        ) : (
          <>
            <h1>Log in</h1>
            <LoginMethods />
          </>
        )}
      </div>
      <a href={manualHref("logins.md")} target="_blank" rel="noreferrer">
        Manual
      </a>
    </main>
  );
}

function LoginMethods({ isRelogin = false }: { isRelogin?: boolean }) {
  const { server, identity } = useSession();
  const [error] = useSearchParam("error");
  const rememberReturnPath = () =>
    sessionStorage.setItem(RETURN_PATH_KEY, currentPath() === "/login" ? `${BASE_PATH}/` : history.location.href);
  // After a login has ended, single sign-on opens in another tab, so that this tab keeps its page and input.
  const providerLinkProps = isRelogin
    ? { href: `${BASE_PATH}/login`, target: "_blank" }
    : { href: "/oidc/login", onClick: rememberReturnPath };
  return (
    <>
      {!isRelogin && <ErrorNotice title="The login with the provider failed" error={error} />}
      {server?.auth_methods.includes("oidc") && (
        <>
          <a className="button" {...providerLinkProps}>
            Log in with single sign-on
          </a>
          <p className="login-or">or</p>
        </>
      )}
      <LoginForm
        mode="password"
        user={isRelogin && identity?.authentication_method === "local" ? identity.name : ""}
        onProof={(proof) => completeLogin(proof, isRelogin)}
      />
      <div className="login-hint stack tight">
        <p className="muted small">No password? Ask your administrator for a link. Administrators get theirs with:</p>
        <Command text="basalt web" />
      </div>
    </>
  );
}

/** Logs in with a one-time link, or lets an invited user choose a password. `link` is the secret in the URL. */
function LinkLogin({ link }: { link: string }) {
  // `every: false` turns off the periodic repetition of the request.
  const { data, error } = useRequest(request("post", "/1.0/auth/links/inspect", {}, { link }), { every: false });
  // Single sign-on returns to this page with a one-time link. Such a login is completed without a click only if this
  // tab has started it. Otherwise any site could log the user in as somebody else.
  const isAutomatic = useSearchParam("via")[0] === "oidc" && sessionStorage.getItem(RETURN_PATH_KEY) !== null;
  if (error) {
    return (
      <>
        <h1>This link does not work</h1>
        <ErrorNotice error={error} />
        <Button onPress={() => location.replace(`${BASE_PATH}/login`)}>Log in another way</Button>
      </>
    );
  }
  if (!data) return <Skeleton />;
  const isInvitation = data.purpose === "password";
  return (
    <>
      <div>
        <h1>{isInvitation ? "Choose a password" : "Log in"}</h1>
        <p className="muted">
          {isInvitation ? "You will log in as " : "This link works once, and logs you in as "}
          <strong>
            <Text>{data.name}</Text>
          </strong>
          .
        </p>
      </div>
      <LoginForm
        mode={isInvitation ? "invitation" : "link"}
        link={link}
        user={data.name}
        automatic={isAutomatic && !isInvitation}
        onProof={completeLogin}
      />
    </>
  );
}
