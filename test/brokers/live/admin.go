package live

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"time"
)

// requestTimeout limits one admin request. Artemis may never respond to the removal of a queue
// whose connection closes at the same moment.
const requestTimeout = 20 * time.Second

// doJSON sends an HTTP request with a JSON body and decodes the response into into. Both body and
// into may be nil.
func doJSON(method, url string, body, into any) error {
	return doJSONWithin(requestTimeout, method, url, body, into)
}

// doJSONWithin is like doJSON with the given timeout.
func doJSONWithin(timeout time.Duration, method, url string, body, into any) error {
	text := []byte{}
	if body != nil {
		var err error
		if text, err = json.Marshal(body); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(text))
	if err != nil {
		return err
	}
	request.Close = true // leave no idle connection
	request.Header.Set("Content-Type", "application/json")
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	output, err := io.ReadAll(response.Body)
	if err != nil {
		return err
	}
	if response.StatusCode >= http.StatusBadRequest {
		return fmt.Errorf("%s: %s", response.Status, output)
	}
	if into == nil {
		return nil
	}
	return json.Unmarshal(output, into)
}
