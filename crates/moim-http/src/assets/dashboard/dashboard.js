// The entry point. It is served as /dashboard.js, and all other files are served below /dashboard/.
import { start } from "/dashboard/app.js";

start();
