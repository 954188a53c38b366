import access from "./access/area";
import account from "./account/area";
import audit from "./audit/area";
import images from "./images/area";
import instances from "./instances/area";
import members from "./members/area";
import networks from "./networks/area";
import overview from "./overview/area";
import profiles from "./profiles/area";
import projects from "./projects/area";
import protection from "./protection/area";
import settings from "./settings/area";
import storage from "./storage/area";

/** The console's areas (groups of related pages), in the order of the side bar. */
export const areas = [
  overview,
  instances,
  images,
  profiles,
  protection,
  networks,
  storage,
  members,
  projects,
  access,
  audit,
  settings,
  account,
];
