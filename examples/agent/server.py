"""The web server. It has no database, because the mesh finds the chats and holds their states."""

import itertools
import uuid

import agent
from flask import Flask, abort, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue

import waybill

app = Flask(__name__)

STATUSES = {waybill.Code.NOT_FOUND: 404, waybill.Code.CONFLICT: 409, waybill.Code.EXECUTION_CLOSED: 409}
BAD_INPUT = (
    waybill.Code.INVALID_ARGS,
    waybill.Code.INVALID_NAME,
    waybill.Code.LIMIT_EXCEEDED,
    waybill.Code.PAYLOAD_TOO_LARGE,
)


@app.get("/<tenant>/chats")
def index(tenant: str) -> str:
    newest = itertools.islice(agent.app.runs(labels={"tenant": tenant}), 50)
    return render_template("index.html", tenant=tenant, chats=list(newest))


@app.post("/<tenant>/chats")
def create(tenant: str) -> ResponseReturnValue:
    return redirect(url_for("show", tenant=tenant, id=agent.start(tenant, request.form["ticket"]).id), 303)


@app.get("/<tenant>/chats/<id>")
def show(tenant: str, id: str) -> str:
    return render_template("chat.html", tenant=tenant, chat=find(tenant, id), request_id=uuid.uuid4())


@app.post("/<tenant>/chats/<id>/<any(say, approve, refuse, cancel):action>")
def change(tenant: str, id: str, action: str) -> ResponseReturnValue:
    chat = find(tenant, id)
    run = agent.app.execution(chat.execution)
    if action == "say":
        run.signal("message", request.form["text"], id=request.form["request_id"])  # a second submit changes nothing
    elif action == "cancel":
        run.cancel()
    else:
        turn = request.form.get("turn", 0, type=int)
        if not chat.state_value or not 0 < turn <= chat.state_value["turns"]:  # the mesh would keep an early approval
            abort(409)
        run.signal(f"approval-{turn}", action == "approve")
    return redirect(url_for("show", tenant=tenant, id=id), 303)


@app.errorhandler(waybill.WaybillError)
def report(error: waybill.WaybillError) -> ResponseReturnValue:
    return str(error), 400 if error.code in BAD_INPUT else STATUSES.get(error.code, 503), {"Content-Type": "text/plain"}


def find(tenant: str, id: str) -> waybill.ExecutionStatus:
    """Return a chat of this tenant. Labels restrict nobody, so every view must call it."""
    status = agent.app.execution(id).status()
    return status if status.labels.get("tenant") == tenant else abort(404)
