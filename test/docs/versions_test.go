package docs

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestTestedVersions_MatchPinnedVersions(t *testing.T) {
	t.Parallel()
	const page = "docs/how-to/brokers/README.md"
	_, table, _ := strings.Cut(readFile(t, page), "\n## Tested versions\n")
	table, _, _ = strings.Cut(table, "\n## ")
	for server, pin := range map[string]struct{ file, prefix string }{
		"RabbitMQ": {"deploy/brokers/rabbitmq.sh", "version="},
		"Artemis":  {"deploy/brokers/artemis.sh", "version="},
		"Pulsar":   {"deploy/brokers/pulsar.sh", "version="},
		"Redis":    {"deploy/brokers/redis.sh", "version="},
		"NATS":     {"internal/go.mod", "nats-server/v2 v"},
	} {
		got, want := versionsAfter("| "+server+" | ", table), versionsAfter(pin.prefix, readFile(t, pin.file))
		if len(want) == 0 || !slices.Equal(got, want) {
			t.Errorf("%s: got %s versions %v, want %v as in %s", page, server, got, want, pin.file)
		}
	}
}

// versionsAfter returns the version number that follows each occurrence of prefix in text.
func versionsAfter(prefix, text string) (all []string) {
	for _, match := range regexp.MustCompile(regexp.QuoteMeta(prefix)+`(\d+\.\d+\.\d+)`).FindAllStringSubmatch(text, -1) {
		all = append(all, match[1])
	}
	return all
}
