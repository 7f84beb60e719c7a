// The tenant page, assembled from its sections.

import { call, url } from "./api.js";
import { grantsSection } from "./grants.js";
import { keysSection } from "./keys.js";
import { periodsSection } from "./periods.js";
import { recentFailures } from "./requests.js";
import { limitsSection, loadDetails, planSection } from "./settings.js";
import { usageSection } from "./usage.js";

/** @type {import("./pages.js").Page} */
export function tenantPage(tenant) {
  const details = loadDetails(tenant);
  return {
    "tenant-plan": details.then(planSection),
    "tenant-limits": Promise.all([details, call(url`v1/overview?tenant=${tenant}`)]).then((both) => limitsSection(...both)),
    "tenant-usage": usageSection(tenant),
    "tenant-grants": grantsSection(tenant),
    "tenant-periods": periodsSection(tenant),
    "tenant-keys": keysSection(tenant),
    "tenant-errors": recentFailures({ tenant }),
  };
}
