import json
import os

import schemathesis

# Maps each error code to its HTTP status. The Go test supplies the table.
STATUS = json.loads(os.environ["WAYBILL_CODES"])


@schemathesis.check
def is_problem_document(ctx, response, case):
    """Checks that an error response is a problem document with a title, a detail and the status of its code."""
    diagnostic_failed = response.status_code == 503 and case.operation.path.endswith("/mq-diagnostic")
    if response.status_code < 400 or diagnostic_failed:
        return
    assert response.headers["content-type"] == ["application/problem+json"], response.headers
    problem = response.json()
    expected = 405 if response.status_code == 405 else STATUS[problem["code"]]
    assert response.status_code == problem["status"] == expected, problem
    assert problem["detail"] and problem["title"], problem
