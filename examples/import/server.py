"""The web server. It holds no state, so any number of copies can run."""

import uuid
from typing import Any

import imports
from contacts import connect
from flask import Flask, abort, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue

import waybill

app = Flask(__name__)
app.config["MAX_CONTENT_LENGTH"] = 10 << 20


@app.get("/<tenant>/imports")
def index(tenant: str) -> str:
    with connect() as database:
        query = "SELECT id, created_at, outcome FROM imports WHERE tenant = %s ORDER BY created_at DESC LIMIT 50"
        return render_template("index.html", tenant=tenant, uploads=database.execute(query, [tenant]).fetchall())


@app.post("/<tenant>/imports")
def create(tenant: str) -> ResponseReturnValue:
    id, content = f"imports-{uuid.uuid4()}", request.files["file"].read()
    with connect() as database:  # the run starts if and only if the row is stored
        database.execute("INSERT INTO imports (id, tenant, content) VALUES (%s, %s, %s)", [id, tenant, content])
        imports.split.using(execution=id, on_end=imports.finished).start_tx(database, tenant, id)
    return redirect(url_for("show", tenant=tenant, id=id), 303)


@app.get("/<tenant>/imports/<id>")
def show(tenant: str, id: str) -> str:
    upload = find(tenant, id)
    is_final = upload["outcome"] in ("succeeded", "cancelled")  # a redrive or a skip can resume a failed run
    status = None if is_final else status_of(id)
    return render_template("import.html", tenant=tenant, upload=upload, is_final=is_final, status=status)


@app.post("/<tenant>/imports/<id>/<any(approve, refuse, cancel):action>")
def decide(tenant: str, id: str, action: str) -> ResponseReturnValue:
    find(tenant, id)
    if status_of(id) is None:
        abort(409, "The import is not running.")
    run = imports.app.execution(id)
    if action == "cancel":
        run.cancel()
    else:
        run.signal("approval", action == "approve")
    return redirect(url_for("show", tenant=tenant, id=id), 303)


@app.errorhandler(waybill.WaybillError)
def report(error: waybill.WaybillError) -> ResponseReturnValue:
    if error.code is waybill.Code.CONFLICT:
        return "The import has ended, or another decision was made first.", 409
    app.logger.error("a request to the mesh failed: %s", error)
    return "The import service is unavailable. Try again.", 503


def find(tenant: str, id: str) -> dict[str, Any]:
    """Return an import of this tenant. The mesh does not distinguish tenants, so every view must call it."""
    with connect() as database:
        query = "SELECT id, count, skipped, is_visible, outcome, cause FROM imports WHERE tenant = %s AND id = %s"
        return database.execute(query, [tenant, id]).fetchone() or abort(404)


def status_of(id: str) -> waybill.ExecutionStatus | None:
    """Return the status of a run, or None before the relay has started it and after it has expired."""
    try:
        return imports.app.execution(id).status()
    except waybill.WaybillError as error:
        if error.code is waybill.Code.NOT_FOUND:
            return None
        raise
