// Uses the console as a person does, in Chromium. Arguments: the browser, a scene, the URL of a replica, and the admin
// token. Pictures go to the directory EVERMINT_SCREENSHOTS, if it is set.
import assert from "node:assert/strict";
import axe from "axe-core";
import { chromium } from "playwright-core";

const [executablePath, scene, url, token] = process.argv.slice(2);
const desktop = { width: 1200, height: 760 };

async function picture(page, name, viewport, colorScheme) {
  if (!process.env.EVERMINT_SCREENSHOTS) return;
  await page.setViewportSize(viewport);
  await page.emulateMedia({ colorScheme });
  await page.screenshot({ path: `${process.env.EVERMINT_SCREENSHOTS}/${name}.png` });
  await page.setViewportSize(desktop);
}

// Checks contrast, names and structure by the rules of WCAG.
async function isAccessible(page) {
  for (const colorScheme of ["light", "dark"]) {
    await page.emulateMedia({ colorScheme });
    await page.evaluate(axe.source);
    const { violations } = await page.evaluate(() => axe.run());
    const found = violations.map(({ id, nodes }) => [id, ...nodes.map((node) => node.html + node.failureSummary)]);
    assert.deepEqual(found, [], `${page.url()} in ${colorScheme}`);
  }
}

const scenes = {
  // Three credentials: one needs a person, one has an issuer that does not answer, and one is fresh.
  async few(page) {
    const rows = page.locator("tbody tr");
    await rows.nth(2).waitFor();
    const states = await rows.locator(".state").allInnerTexts();
    assert.deepEqual(states, ["needs-reauthorization", "retrying", "fresh"]);
    // A credential that has never had a token is a problem, too.
    await page.getByRole("link", { name: "Problems 2" }).waitFor();
    await page.getByText(/jira\/\w+ is retrying.*To do:/).waitFor();
    const minted = await rows.locator("[data-name='last mint']").allInnerTexts();
    assert.match(minted.join("|"), /^(now|.+ ago)\|-\|(now|.+ ago)$/);
    assert.match(await page.title(), /^\(2\) /);
    await page.locator("#live.good").waitFor();
    await picture(page, "overview", desktop, "light");
    await isAccessible(page);

    // Another window mints. This one follows without a new navigation.
    await page.evaluate(() => (window.isSame = true));
    const other = await page.context().newPage();
    await other.goto(url);
    await other.keyboard.press("/");
    await other.keyboard.type("vertex fresh");
    await rows.nth(2).waitFor();
    await other.locator("tbody tr").nth(1).waitFor({ state: "detached" });
    await other.keyboard.press("ArrowDown");
    await other.keyboard.press("Enter");
    await other.getByText("generation 1 (").waitFor();
    await other.getByRole("link", { name: "Mint now …" }).click();
    await isAccessible(other);
    await other.getByRole("button", { name: "Mint now", exact: true }).click();
    await other.getByText("generation 2 (").waitFor();
    await page.locator(".events").getByText("committed generation 2").waitFor();
    assert.equal(await page.evaluate(() => window.isSame), true);
    // The way back leads to the credential in the same search.
    await other.keyboard.press("Escape");
    await other.locator(".name a:focus", { hasText: "vertex" }).waitFor();
    assert.equal(await other.getByRole("searchbox").inputValue(), "vertex fresh");

    await rows.first().getByRole("link").click();
    await page.getByText("invalid_grant").first().waitFor();
    await page.getByText("Next step:").waitFor();
    await isAccessible(page);
    await picture(page, "credential", desktop, "light");
    await page.keyboard.press("Escape");
    await rows.nth(2).waitFor();
  },

  // A login at the OpenID provider, which sends the browser back.
  async provider(page) {
    await isAccessible(page);
    await page.getByRole("link", { name: "Sign in at 127.0.0.1" }).click();
    await page.getByText("oidc:alice", { exact: true }).waitFor();
    assert.equal(page.url(), url);

    // The replica forgets the session, as in a restart, while a form is being filled in.
    await page.goto(`${url}sandbox/new`);
    await page.getByLabel("Name", { exact: true }).fill("typed");
    const other = await page.context().newPage();
    await other.goto(url);
    await other.getByRole("button", { name: "Sign out" }).click();
    await other.getByRole("heading", { name: "Sign in" }).waitFor();
    await page.getByRole("button", { name: "Create sandbox" }).click();
    await page.getByRole("link", { name: "Sign in at 127.0.0.1" }).click();
    await page.getByRole("alert").getByText("send the form again").waitFor();
    await page.getByRole("button", { name: "Create sandbox" }).click();
    await page.getByText("Created sandbox typed").waitFor();
  },

  // 10,000 static credentials, behind a login.
  async many(page) {
    for (const text of ["wrong", token]) {
      await page.getByLabel(/token/).fill(text);
      await page.getByRole("button", { name: "Sign in" }).click();
      if (text === "wrong") await page.getByRole("alert").getByText("invalid token").waitFor();
    }
    await page.getByText("admin-token:admin", { exact: true }).waitFor();
    await page.getByText("1 to 100 of 10000").waitFor();
    await page.locator("tbody .bad").first().waitFor();

    const started = performance.now();
    await page.getByRole("searchbox").fill("team-042/ key_07");
    await page.getByText("1 to 1 of 1").waitFor();
    console.log(`a search among all credentials took ${Math.round(performance.now() - started)} ms`);
    await page.getByRole("searchbox").fill("");
    await page.getByRole("link", { name: "Next" }).click();
    await page.getByText("101 to 200 of 10000").waitFor();

    await page.getByRole("button", { name: "Sign out" }).click();
    await page.getByRole("heading", { name: "Sign in" }).waitFor();
    await isAccessible(page);
    await page.goto(url);
    await page.getByRole("heading", { name: "Sign in" }).waitFor();
  },
};

const args = ["--disable-background-networking", "--disable-component-update", "--disable-quic"];
const browser = await chromium.launch({ executablePath, args, timeout: 60_000 });
try {
  const context = await browser.newContext({ viewport: desktop });
  context.setDefaultTimeout(60_000);
  const problems = [];
  context.on("weberror", (error) => problems.push(String(error.error())));
  // Violations of the content security policy are errors on the console.
  context.on("console", (message) => {
    const isExpected = scene === "many" && message.text().includes("401");
    if (message.type() === "error" && !isExpected) problems.push(message.text());
  });
  const page = await context.newPage();
  await page.goto(url);
  await scenes[scene](page);
  assert.deepEqual(problems, []);
} finally {
  await browser.close();
}
