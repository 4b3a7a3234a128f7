// Uses the app of deploy/examples/connector as a person does, in Chromium. Arguments: the browser, a scene, the URL of
// the app, and the name of the user.
import assert from "node:assert/strict";
import { chromium } from "playwright-core";

const [executablePath, scene, url, user] = process.argv.slice(2);

async function signIn(browser, name) {
  // The cluster's public address has a self-signed certificate.
  const context = await browser.newContext({ ignoreHTTPSErrors: true });
  context.setDefaultTimeout(60_000);
  const page = await context.newPage();
  await page.goto(url);
  await page.getByLabel("Your name").fill(name);
  await page.getByRole("button", { name: "Sign in" }).click();
  await page.getByRole("heading", { name }).waitFor();
  return page;
}

// The app shows the webhooks that it has verified.
async function reloadUntil(page, text, count) {
  const end = Date.now() + 60_000;
  while ((await page.getByText(text).count()) < count) {
    assert.ok(Date.now() < end, `${count} of "${text}" are expected in: ${await page.innerText("body")}`);
    await page.waitForTimeout(250);
    await page.reload();
  }
}

async function connect(page, grant) {
  await page.getByText(`Your grant is ${grant}.`).waitFor();
  await page.getByRole("link", { name: "Connect your account" }).click();
  // The person at the OpenID provider is alice.
  await page.getByText('The API answers: {"sub":"alice"').waitFor();
}

const scenes = {
  async first(page) {
    await connect(page, "missing");
    await reloadUntil(page, "Webhook: credential.connected", 1);
  },

  async again(page) {
    await reloadUntil(page, "Webhook: credential.needs_reauthorization", 1);
    await connect(page, "ended");
    await reloadUntil(page, "Webhook: credential.connected", 2);
  },

  // The user sends their links to two other people, who log in. One is signed in at the app, and one is not.
  async forwarded(page, browser) {
    const stranger = await (await browser.newContext({ ignoreHTTPSErrors: true })).newPage();
    for (const receiver of [await signIn(browser, "receiver"), stranger]) {
      const answer = await page.request.get(`${url}connect`, { maxRedirects: 0 });
      const last = await receiver.goto(answer.headers().location);
      assert.equal(new URL(receiver.url()).pathname, "/done");
      assert.equal(last.status(), 403);
    }
    await page.reload();
    await page.getByText("Your grant is missing.").waitFor();
  },
};

const args = ["--disable-background-networking", "--disable-component-update", "--disable-quic"];
const browser = await chromium.launch({ executablePath, args, timeout: 60_000 });
try {
  await scenes[scene](await signIn(browser, user), browser);
} catch (error) {
  for (const page of browser.contexts().flatMap((context) => context.pages())) {
    console.error(`${page.url()}: ${await page.innerText("body")}`);
  }
  throw error;
} finally {
  await browser.close();
}
