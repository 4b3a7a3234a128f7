"""An app whose users connect their own accounts. The tutorial is docs/guides/connectors.md."""

import os
import secrets

import evermint
import evermint.httpx
import httpx
from flask import Flask, abort, redirect, render_template_string, request, session
from flask.typing import ResponseReturnValue
from standardwebhooks import Webhook, WebhookVerificationError

CONNECTOR = "calendar"
API = os.environ.get("API_URL", "http://127.0.0.1:9400/me")
GATEWAYS = os.environ.get("EVERMINT_GATEWAY", "http://127.0.0.1:7443").split(",")
LOGIN = (os.environ["EVERMINT_CLIENT_ID"], os.environ["EVERMINT_CLIENT_SECRET"])
PAGE = """<!doctype html><html lang="en"><title>Example app</title><h1>{{ user or "Sign in" }}</h1>
{% if not user %}<form method="post"><label>Your name <input name="user" required></label> <button>Sign in</button></form>
{% elif login %}<p>Your grant is {{ login.grant }}. <a href="/connect">Connect your account</a></p>
{% else %}<p>The API answers: <code>{{ answer }}</code></p>{% endif %}
<ul>{% for event in events %}<li>Webhook: {{ event }}</li>{% endfor %}</ul>"""

app = Flask(__name__)
app.config.update(SECRET_KEY=secrets.token_bytes(32), SESSION_COOKIE_SAMESITE="Lax")
webhook = Webhook(os.environ["WEBHOOK_SECRET"])
# By user and by the id of the webhook, because one can arrive twice.
events: dict[str, dict[str, str]] = {}


def call(method: str, body: dict[str, str]) -> httpx.Response:
    """Calls the first replica that can answer."""
    for gateway in GATEWAYS:
        try:
            response = httpx.post(f"{gateway}/v1/connectors/{CONNECTOR}/{method}", json=body, auth=LOGIN, timeout=30)
        except httpx.TransportError:
            continue
        if response.is_client_error:
            abort(response.status_code, response.json()["error_description"])
        if response.is_success:
            return response
    abort(503, "No replica of Evermint answers. Load this page again.")


def signed_in_user() -> str:
    return str(session.get("user") or abort(403, "Sign in first."))


@app.post("/")
def sign_in() -> ResponseReturnValue:
    # Replace this with your app's own login: here, anybody can claim any name.
    session["user"] = request.form["user"]
    return redirect("/", 303)


@app.get("/")
def home() -> str:
    if not (user := session.get("user")):
        return render_template_string(PAGE)
    auth = evermint.httpx.Auth(evermint.TokenSource(CONNECTOR, user=user))
    own_events = list(events.get(user, {}).values())
    try:
        return render_template_string(PAGE, user=user, events=own_events, answer=httpx.get(API, auth=auth).text)
    except evermint.LoginRequiredError as login:
        return render_template_string(PAGE, user=user, events=own_events, login=login)


@app.get("/connect")
def connect() -> ResponseReturnValue:
    link = call("links", {"user": signed_in_user(), "return_to": f"{request.url_root}done"})
    return redirect(link.json()["url"], 303)


@app.get("/done")
def done() -> ResponseReturnValue:
    if "error" in request.args:
        abort(400, f"The login failed: {request.args['error']}")
    # The user comes from the session, never from the URL. So a forwarded link connects nobody.
    call("links:confirm", {"user": signed_in_user(), "confirmation": request.args["confirmation"]})
    return redirect("/", 303)


@app.post("/webhook")
def receive() -> ResponseReturnValue:
    try:
        event = webhook.verify(request.get_data(), dict(request.headers))
    except WebhookVerificationError:
        abort(401)
    if event["data"].get("connector") == CONNECTOR:
        events.setdefault(event["data"].get("user"), {})[request.headers["webhook-id"]] = event["type"]
    return "", 204
