import { useEffect, useState } from "react";
import { recheck, request, storeProof, useRequest, useSession } from "../../api";

import { Logo } from "../../shell";
import {
  BASE,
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

/** Set while this tab is at the provider; its value is the page to return to. */
const AT_PROVIDER = "basalt.oidc";

/** Takes the secret of a link out of the address bar and the history. */
function useLink(): string {
  const [link, setLink] = useState(location.hash.slice(1));
  useEffect(() => {
    const take = () => {
      if (!location.hash) return;
      setLink(location.hash.slice(1));
      history.replace(location.pathname + location.search);
    };
    take();
    window.addEventListener("hashchange", take);
    return () => window.removeEventListener("hashchange", take);
  }, []);
  return link;
}

async function enter(proof: string, again?: boolean) {
  storeProof(proof);
  if (again || currentPath() !== "/login") return recheck();
  const wanted = sessionStorage.getItem(AT_PROVIDER);
  sessionStorage.removeItem(AT_PROVIDER);
  // A new document keeps nothing of an earlier identity.
  location.replace(wanted?.startsWith(`${BASE}/`) ? wanted : `${BASE}/`);
}

export default function LoginPage({ again }: { again?: boolean }) {
  const link = useLink();
  useEffect(() => {
    if (!again) document.title = "Log in · Basalt";
  }, [again]);
  if (again) {
    return (
      <Dialog title="Your login has ended">
        <p>Log in again, here or in another tab. The page behind this dialog keeps what you have entered.</p>
        <Methods again />
      </Dialog>
    );
  }
  return (
    <main className="login">
      <Logo />
      <div className="login-card stack">
        {link ? (
          <ByLink key={link} link={link} />
        ) : (
          <>
            <h1>Log in</h1>
            <Methods />
          </>
        )}
      </div>
      <a href={manualHref("logins.md")} target="_blank" rel="noreferrer">
        Manual
      </a>
    </main>
  );
}

function Methods({ again = false }: { again?: boolean }) {
  const { server, identity } = useSession();
  const [error] = useSearchParam("error");
  const leave = () =>
    sessionStorage.setItem(AT_PROVIDER, currentPath() === "/login" ? `${BASE}/` : history.location.href);
  // In another tab, the provider's pages leave this one as it is.
  const provider = again ? { href: `${BASE}/login`, target: "_blank" } : { href: "/oidc/login", onClick: leave };
  return (
    <>
      {!again && <ErrorNotice title="The login with the provider failed" error={error} />}
      {server?.auth_methods.includes("oidc") && (
        <>
          <a className="button" {...provider}>
            Log in with single sign-on
          </a>
          <p className="login-or">or</p>
        </>
      )}
      <LoginForm
        mode="password"
        user={again && identity?.authentication_method === "local" ? identity.name : ""}
        onProof={(proof) => enter(proof, again)}
      />
      <div className="login-hint stack tight">
        <p className="muted small">No password? Ask your administrator for a link. Administrators get theirs with:</p>
        <Command text="basalt web" />
      </div>
    </>
  );
}

function ByLink({ link }: { link: string }) {
  const { data, error } = useRequest(request("post", "/1.0/auth/links/inspect", {}, { link }), { every: false });
  // Only a login that this tab began is completed without a click; else any site could log the user in as somebody else.
  const automatic = useSearchParam("via")[0] === "oidc" && sessionStorage.getItem(AT_PROVIDER) !== null;
  if (error) {
    return (
      <>
        <h1>This link does not work</h1>
        <ErrorNotice error={error} />
        <Button onPress={() => location.replace(`${BASE}/login`)}>Log in another way</Button>
      </>
    );
  }
  if (!data) return <Skeleton />;
  const invited = data.purpose === "password";
  return (
    <>
      <div>
        <h1>{invited ? "Choose a password" : "Log in"}</h1>
        <p className="muted">
          {invited ? "You will log in as " : "This link works once, and logs you in as "}
          <strong>
            <Text>{data.name}</Text>
          </strong>
          .
        </p>
      </div>
      <LoginForm
        mode={invited ? "invitation" : "link"}
        link={link}
        user={data.name}
        automatic={automatic && !invited}
        onProof={enter}
      />
    </>
  );
}
