// Does the daily work in the console, in Chromium. Arguments: the browser, a scene, the URLs of the console, of the API
// and of the OpenID provider, and the admin token. Pictures go to the directory EVERMINT_SCREENSHOTS, if it is set.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import axe from "axe-core";
import { chromium } from "playwright-core";

const [executablePath, scene, url, api, idp, token] = process.argv.slice(2);
const pictures = process.env.EVERMINT_SCREENSHOTS;
const views = {
  phone: [{ width: 390, height: 760 }, "light"],
  dark: [{ width: 1200, height: 760 }, "dark"],
  light: [{ width: 1200, height: 760 }, "light"],
};
// Without the prompt, the provider gives no refresh token (OpenID Connect Core §11).
const loginPage = `${idp}/auth?prompt=consent`;
const scopes = "openid offline_access api";

async function post(address, body) {
  const headers = { "content-type": "application/json" };
  if (address.startsWith(api)) headers.authorization = `Bearer ${token}`;
  const answer = await fetch(address, { method: "POST", headers, body: JSON.stringify(body) });
  const text = await answer.text();
  assert.ok(answer.ok, `${address}: ${text}`);
  return JSON.parse(text);
}

const grants = async () => (await (await fetch(`${idp}/admin/stats?families`)).json()).families;

// Checks a page in each view: it passes the rules of WCAG, and is no wider than the screen.
async function inspect(page, picture) {
  await page.waitForLoadState();
  for (const [view, [viewport, colorScheme]] of Object.entries(views)) {
    await page.setViewportSize(viewport);
    await page.emulateMedia({ colorScheme, reducedMotion: "reduce" });
    await page.mouse.move(0, 0);
    await page.evaluate(axe.source);
    const { violations } = await page.evaluate(() => axe.run());
    const found = violations.map(({ id, nodes }) => [id, ...nodes.map((node) => node.html + node.failureSummary)]);
    assert.deepEqual(found, [], `${page.url()} in ${view}`);
    const width = await page.evaluate(() => document.documentElement.scrollWidth);
    assert.ok(width <= viewport.width, `${page.url()} in ${view} is ${width} pixels wide`);
    if (!pictures || !picture || view !== "light") continue;
    await page.evaluate(() => (document.activeElement.blur(), scrollTo(0, 0)));
    // Lists can be long, but a form or a plot should be whole.
    const fullPage = (await page.locator("#form, .chart").count()) > 0;
    await page.screenshot({ path: `${pictures}/${picture}.png`, fullPage });
  }
}

const open = (page, name) => page.getByRole("link", { name, exact: true }).first().click();
const press = (page, name) => page.getByRole("button", { name, exact: true }).click();
const note = (page, text) => page.locator("#note").getByText(text).waitFor();

async function fill(page, values) {
  for (const [label, value] of Object.entries(values)) await page.getByLabel(label, { exact: true }).fill(value);
}

async function addProvider(page, app) {
  await open(page, "Add a provider");
  await inspect(page, "catalogue");
  await page.getByRole("searchbox").fill("oauth 2.0");
  await page.getByRole("link", { name: "Slack" }).first().waitFor({ state: "detached" });
  await open(page, "Any OAuth 2.0 issuer");
  await fill(page, { Name: "crm", "Authorization endpoint": loginPage, ...app, Scopes: scopes });
  await inspect(page, "provider");
  await press(page, "Log in and add");
  await note(page, "Provider crm has a fresh token");
  await inspect(page);

  await open(page, "ACCESS_TOKEN");
  await open(page, "Refresh settings");
  await fill(page, { "Refresh before expiry": "soon" });
  await press(page, "Save");
  await page.getByRole("alert").getByText("is not a duration").waitFor();
  await inspect(page);
  await open(page, "Cancel");
  await open(page, "Refresh settings");
  await fill(page, { "Refresh before expiry": "10m" });
  await inspect(page, "refresh");
  await press(page, "Save");
  await note(page, "Saved");

  // The grant is revoked at the issuer. One click brings a new one.
  await post(`${idp}/admin/revoke`, { grant_id: (await grants())[0].grant_id });
  await open(page, "Credentials");
  await post(`${api}/v1/providers/crm:rotate`, {});
  await page.getByRole("button", { name: "Log in again" }).waitFor();
  await inspect(page, "login");
  await press(page, "Log in again");
  await note(page, "Provider crm has a fresh token");
  assert.deepEqual((await grants()).map((grant) => !grant.revoked_at), [false, true]);
}

async function addConnector(page, app) {
  await open(page, "Connectors");
  await open(page, "New connector");
  await open(page, "Any OAuth 2.0 issuer");
  await fill(page, { Name: "calendar", "Authorization endpoint": loginPage, ...app, Scopes: scopes });
  await page.getByText("More options").click();
  await fill(page, { "Revocation endpoint": `${idp}/token/revocation`, Variable: "CALENDAR_TOKEN" });
  await inspect(page);
  await press(page, "Create connector");
  await note(page, "Created connector calendar");

  const hostile = "<img src=x onerror=alert(1)>";
  for (const user of [hostile, "ana@example.com", "ben@example.com", "chloe@example.com"]) {
    await open(page, "New link");
    await fill(page, { User: user });
    await press(page, "Create link");
    const link = await page.locator("#secret").innerText();
    const own = await page.context().browser().newPage();
    await own.goto(link);
    await own.getByRole("button", { name: "Continue" }).click();
    const confirmation = await own.locator("code").innerText();
    await own.close();
    await open(page, "Done");
    await open(page, "Confirm a login");
    await fill(page, { User: user, Confirmation: confirmation });
    await press(page, "Connect");
    await note(page, `Connected ${user}`);
  }
  await open(page, hostile);
  await page.getByRole("heading", { name: hostile }).waitFor();
  await inspect(page);
  await open(page, "Delete …");
  await inspect(page);
  await press(page, "Delete connection");
  await note(page, `Deleted the connection of ${hostile}`);

  await post(`${idp}/admin/revoke`, { grant_id: (await grants()).at(-2).grant_id });
  await post(`${api}/v1/connectors/calendar/connections:rotate`, { user: "ben@example.com" });
  await page.goto(`${url}/connector?connector=calendar`);
  await page.getByText("needs-reauthorization").waitFor();
  await inspect(page, "connector");
}

async function addSandboxAndClient(page) {
  await open(page, "Sandboxes");
  await open(page, "New sandbox");
  await fill(page, { Name: "task-18", User: "ana@example.com", "Time to live": "2h" });
  await page.getByLabel("calendar").check();
  await inspect(page);
  await press(page, "Create sandbox");
  await open(page, "Attach");
  await page.getByLabel("Provider or connector").selectOption("crm");
  await page.getByLabel("Access").selectOption("read-only");
  await fill(page, { "Allowed requests": "POST /v1/search/**" });
  await press(page, "Attach");
  await note(page, "Attached crm");
  await inspect(page, "sandbox");

  await open(page, "Clients");
  await open(page, "New client");
  await fill(page, { Name: "nightly-report", "Valid for": "90d" });
  await page.getByLabel("crm", { exact: true }).check();
  await inspect(page, "client");
  await page.getByRole("button", { name: "Create client" }).dblclick();
  const secret = await page.locator("#secret").innerText();
  const id = await page.locator("[data-name='client id']").innerText();
  await inspect(page);
  await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await press(page, "Copy");
  await page.getByRole("button", { name: "Copied" }).waitFor();
  assert.equal(await page.evaluate(() => navigator.clipboard.readText()), secret);
  const read = await fetch(`${api}/v1/token/crm`, { headers: { authorization: `Basic ${btoa(`${id}:${secret}`)}` } });
  assert.equal(read.status, 200);
  await open(page, "Done");
  await page.getByRole("heading", { name: "nightly-report", exact: true }).waitFor();
  await page.goBack();
  await page.getByRole("heading", { name: "The secret cannot be shown again" }).waitFor();
}

// Short tokens and an issuer that fails for a while, so that the plots have a history.
async function makeHistory() {
  await post(`${idp}/admin/ttl`, { client_id: "cc-post", access: 40 });
  for (let n = 0; n < 24; n += 1) {
    const client = n % 2 ? "cc-post" : "cc-basic";
    await post(`${api}/v1/providers`, {
      name: `service-${n}`,
      type: "generic-oauth2",
      config: { client_id: client, client_auth: client.replace("cc-", "client_secret_") },
      credentials: { client_secret: { value: `${client}-secret` } },
      refresh: { strategy: "oauth2-client-credentials", token_url: `${idp}/token` },
    });
    if (n === 14) await post(`${idp}/admin/fault`, { client: "cc-post", mode: "status", status: 503, count: 9 });
    await sleep(10_000);
  }
}

async function registerApp() {
  const registered = await post(`${idp}/reg`, {
    redirect_uris: [`${api}/connect/callback`],
    grant_types: ["authorization_code", "refresh_token"],
    token_endpoint_auth_method: "client_secret_post",
    scope: scopes,
  });
  return { "Token endpoint": `${idp}/token`, client_id: registered.client_id, client_secret: registered.client_secret };
}

const scenes = {
  async daily(page) {
    const app = await registerApp();
    await addProvider(page, app);
    await addConnector(page, app);
    await addSandboxAndClient(page);

    await open(page, "Clients");
    await inspect(page);
    await open(page, "Sandboxes");
    await inspect(page);

    await open(page, "Audit");
    await inspect(page, "audit");
    await page.getByRole("searchbox").fill("create-sandbox task-18");
    await page.locator("tbody tr").nth(1).waitFor({ state: "detached" });
    await page.getByRole("row", { name: /task-18.*admin-token:admin/ }).waitFor();

    if (pictures) await makeHistory();
    await open(page, "Plots");
    await open(page, "5 minutes");
    const bar = await page.locator("#mints rect.good").first().boundingBox();
    assert.ok(bar.width > 1 && bar.height > 1);
    await inspect(page, "plots");
  },

  async mistakes(page) {
    // The issuer refuses the code of a login. The form returns with its values.
    const app = await registerApp();
    await page.goto(`${url}/provider/new?type=generic-oauth2`);
    const values = { Name: "crm", "Authorization endpoint": loginPage, ...app, Scopes: scopes };
    await fill(page, { ...values, client_secret: "mistyped" });
    await press(page, "Log in and add");
    await page.getByRole("alert").getByText("invalid_client").waitFor();
    await fill(page, { client_secret: app.client_secret });
    await press(page, "Log in and add");
    await note(page, "Provider crm has a fresh token");

    // Another tab adds a label while the settings are open.
    await open(page, "Settings and secrets");
    assert.equal(await page.getByLabel("client_id", { exact: true }).inputValue(), app.client_id);
    const other = await page.context().newPage();
    await other.goto(`${url}/provider/edit?provider=crm`);
    await other.getByText("More options").click();
    await fill(other, { Labels: "team=sales" });
    await press(other, "Save");
    await note(other, "Saved");
    await other.close();
    await press(page, "Save");
    await page.getByText("Somebody has changed this").last().waitFor();
    await inspect(page);
    await press(page, "Save");
    await note(page, "Saved");
    await page.getByText("team=sales").waitFor();

    await post(`${api}/v1/sandboxes`, { name: "box" });
    await page.goto(`${url}/sandbox/attach?sandbox=box`);
    await fill(page, { "Allowed requests": "everything" });
    await press(page, "Attach");
    await page.locator("textarea[aria-invalid] + small").getByText("Allowed requests: entry 1").waitFor();

    // The issuer refuses a revocation, and fails for a new provider.
    const config = { client_id: "unknown", authorization_endpoint: loginPage };
    const refresh = { token_url: `${idp}/token`, revoke_url: `${idp}/token/revocation` };
    await post(`${api}/v1/connectors`, { name: "calendar", type: "generic-oauth2", config, refresh });
    await post(`${api}/v1/connectors/calendar/connections:import`, { grants: [{ user: "ana", refresh_token: "r" }] });
    await page.goto(`${url}/connection/delete?connector=calendar&user=ana`);
    await press(page, "Delete connection");
    await note(page, "Deleted the connection of ana");
    await post(`${idp}/admin/fault`, { client: "cc-post", mode: "status", status: 500 });
    await post(`${api}/v1/providers`, {
      name: "billing",
      type: "generic-oauth2",
      config: { client_id: "cc-post" },
      credentials: { client_secret: { value: "cc-post-secret" } },
      refresh: { strategy: "oauth2-client-credentials", token_url: `${idp}/token` },
    });
    await open(page, "Credentials");
    await page.getByText("1 problem needs attention").waitFor();
    await page.getByText("may still be valid; calendar of ana").waitFor();
    await inspect(page);
    await open(page, "Show the credential");
    await page.getByText("client_id=cc-post").waitFor();
    await inspect(page);

    await page.goto(`${url}/provders`);
    await page.getByText("no such page").waitFor();
    await open(page, "Providers");
    await inspect(page);
  },

  async crowd(page) {
    const config = { client_id: "app", authorization_endpoint: loginPage };
    await post(`${api}/v1/connectors`, { name: "calendar", type: "generic-oauth2", config, refresh: { token_url: `${idp}/token` } });
    const user = (n) => `u-${String(n).padStart(6, "0")}`;
    for (let first = 0; first < 100_000; first += 500) {
      const imported = Array.from({ length: 500 }, (_, n) => ({ user: user(first + n), refresh_token: `r-${first + n}` }));
      // Writes of a debug build can time out for a while. An import may be repeated.
      const store = (tries) =>
        post(`${api}/v1/connectors/calendar/connections:import`, { grants: imported }).catch((error) =>
          tries > 1 ? sleep(5_000).then(() => store(tries - 1)) : Promise.reject(error),
        );
      await store(20);
    }
    const timed = async (what, action, text) => {
      const started = performance.now();
      await action();
      await page.getByText(text).first().waitFor();
      console.log(`${what}: ${Math.round(performance.now() - started)} ms`);
      // Text that is typed before the page's script has run starts no search.
      await page.waitForLoadState();
    };
    await timed("connectors", () => open(page, "Connectors"), "100000");
    await timed("first page", () => open(page, "calendar"), user(49));
    assert.equal(await page.locator("tbody tr").count(), 50);
    await timed("next page", () => open(page, "Next"), user(99));
    await timed("search", () => page.getByRole("searchbox").fill("u-09999"), user(99_999));
    assert.equal(await page.locator("tbody tr").count(), 10);
    await page.getByRole("searchbox").fill("");
    await page.getByText(user(0)).waitFor();
    await timed("problems", () => page.getByRole("link", { name: "Problems" }).click(), "No user matches");
    await timed("credentials", () => open(page, "Credentials"), "No credentials yet");
    await timed("plots", () => open(page, "Plots"), "0 tokens have an expiry");
    await timed("audit", () => page.goto(`${url}/audit?q=nobody`), "No record matches");
  },
};

const args = ["--disable-background-networking", "--disable-component-update", "--disable-quic"];
const browser = await chromium.launch({ executablePath, args, timeout: 60_000 });
try {
  // The certificate of the test is self-signed.
  const context = await browser.newContext({ viewport: views.light[0], ignoreHTTPSErrors: true });
  context.setDefaultTimeout(60_000);
  const problems = [];
  context.on("weberror", (error) => problems.push(String(error.error())));
  context.on("dialog", (dialog) => problems.push(`a script of a user ran: ${dialog.message()}`));
  // Violations of the content security policy are errors on the console, and so are the pages of refused forms.
  context.on("console", (message) => {
    if (message.type() === "error" && !/status of (400|404|409|410)/.test(message.text())) problems.push(message.text());
  });
  const page = await context.newPage();
  await page.goto(url);
  await page.getByLabel(/token/).fill(token);
  await press(page, "Sign in");
  await page.locator("#live.good").waitFor();
  await scenes[scene](page);
  assert.deepEqual(problems, []);
} finally {
  await browser.close();
}
