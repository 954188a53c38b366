// The menus in the top bar: project, theme and account.
import {
  Check,
  ChevronsUpDown,
  CircleUser,
  FolderOpen,
  Keyboard,
  LogOut,
  Monitor,
  Moon,
  Search,
  Sun,
} from "lucide-react";
import { useState } from "react";
import {
  Autocomplete,
  DialogTrigger,
  Input,
  Menu as List,
  MenuItem as ListItem,
  Popover,
  SearchField,
} from "react-aria-components";
import { hasLogin, logOut, useAccess, useSession } from "../api";
import {
  BASE_PATH,
  Button,
  capitalize,
  currentPath,
  Menu,
  MenuItem,
  MenuSeparator,
  navigate,
  notify,
  setTheme,
  Text,
  useTheme,
} from "../ui";
import type { NavEntry } from "./area";
import { useProject } from "./project";

const ALL_PROJECTS_LABEL = "All projects";

export function ProjectSwitch({ nav }: { nav: NavEntry[] }) {
  const { projects } = useAccess();
  const { project, allProjects } = useProject();
  const [isOpen, setIsOpen] = useState(false);
  const currentLabel = allProjects ? ALL_PROJECTS_LABEL : project;
  if (projects.length === 0) return null;
  const chooseProject = (name: string) => {
    // The current page may show an object of the previous project, so go to the list page that contains the object.
    // In the URL, a non-empty parameter `all` selects all projects.
    const page = nav.find(({ to }) => `${currentPath()}/`.startsWith(`${to}/`))?.to ?? "/";
    navigate(`${page}?${new URLSearchParams(name === ALL_PROJECTS_LABEL ? { all: "1" } : { project: name, all: "" })}`);
    setIsOpen(false);
  };
  return (
    <DialogTrigger isOpen={isOpen} onOpenChange={setIsOpen}>
      <Button className="project-switch" icon={FolderOpen}>
        <span className="visually-hidden">Project: </span>
        <span className="grow truncate">
          <Text>{currentLabel}</Text>
        </span>
        <ChevronsUpDown />
      </Button>
      <Popover className="popover" placement="bottom start" offset={4} aria-label="Projects">
        <Autocomplete filter={(name, searchText) => name.toLowerCase().includes(searchText.toLowerCase())}>
          <SearchField className="finder row" aria-label="Find a project" autoFocus>
            <Search />
            <Input placeholder="Find a project" />
          </SearchField>
          <List className="menu finder-list" aria-label="Projects">
            {[...(projects.length > 1 ? [ALL_PROJECTS_LABEL] : []), ...projects].map((name) => (
              <ListItem key={name} className="menu-item" textValue={name} onAction={() => chooseProject(name)}>
                <span className="grow truncate">
                  <Text>{name}</Text>
                </span>
                {name === currentLabel && <Check />}
              </ListItem>
            ))}
          </List>
        </Autocomplete>
      </Popover>
    </DialogTrigger>
  );
}

const THEMES = [
  ["system", Monitor],
  ["light", Sun],
  ["dark", Moon],
] as const;

export function ThemeMenu() {
  const { choice: chosenTheme, dark: isDark } = useTheme();
  return (
    <Menu trigger={<Button icon={isDark ? Moon : Sun} label="Theme" variant="quiet" />}>
      {THEMES.map(([theme, icon]) => (
        <MenuItem
          key={theme}
          label={capitalize(theme)}
          icon={icon}
          checked={theme === chosenTheme}
          onAction={() => setTheme(theme)}
        />
      ))}
    </Menu>
  );
}

export function AccountMenu({ nav, onShowShortcuts }: { nav: NavEntry[]; onShowShortcuts: () => void }) {
  const { identity } = useSession();
  const name = identity?.name || identity?.id;
  const logOutAndRedirect = () =>
    logOut().then(
      () => location.assign(`${BASE_PATH}/login`),
      (error) => notify("Logging out failed", error),
    );
  const trigger = (
    <Button className="account" icon={CircleUser} label={`Account: ${name}`} variant="quiet">
      <span className="desktop truncate">
        <Text>{name}</Text>
      </span>
    </Button>
  );
  return (
    <Menu trigger={trigger}>
      {nav
        .filter((entry) => entry.section === "account")
        .map(({ label, icon, to }) => (
          <MenuItem key={to} label={label} icon={icon} onAction={() => navigate(to)} />
        ))}
      <MenuItem label="Keyboard shortcuts" icon={Keyboard} onAction={onShowShortcuts} />
      <MenuSeparator />
      {/* `disabled` takes the reason. Without a login session, the browser has authenticated with a certificate. */}
      <MenuItem
        label="Log out"
        icon={LogOut}
        onAction={logOutAndRedirect}
        disabled={hasLogin() ? undefined : "The browser sends a client certificate"}
      />
    </Menu>
  );
}
