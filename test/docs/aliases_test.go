package docs

import (
	"regexp"
	"strings"
	"testing"
)

const aliasesPage = "docs/reference/aliases.md"

// alias matches the ids of the compatibility functions, and the other spellings of options.
var alias = regexp.MustCompile(`\b(?:iii|engine|queue)::[\w:-]+|\b(?:backoffDelayMs|delaySeconds|visibilityTimeout|messageReceiptId|poll_interval_ms|save_interval_ms)\b`)

func TestUserPages_LeaveAliasesToOnePage(t *testing.T) {
	for _, page := range append(findFiles(t, "docs", ".md"), "README.md") {
		if page == aliasesPage || strings.HasPrefix(page, "docs/development/") {
			continue
		}
		if names := alias.FindAllString(readFile(t, page), -1); names != nil {
			t.Errorf("%s: got %v, want them only in %s", page, names, aliasesPage)
		}
	}
}
