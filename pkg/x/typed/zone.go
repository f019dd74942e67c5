package typed

import (
	"errors"
	"regexp"
	"strings"
	"time"
)

var zoneWord = regexp.MustCompile(`[a-z]+`)

// ParseZone returns the time zone with an IANA name, such as "Europe/Berlin", "europe/berlin" or "utc". Its String
// method returns the name in the case of the database. The empty name is UTC. The local zone is refused, because it
// differs between machines.
func ParseZone(name string) (*time.Location, error) {
	name = strings.TrimSpace(name)
	if !strings.EqualFold(name, "local") && !strings.EqualFold(name, "localtime") {
		spellings := []string{name, capitalizeZone(name)}
		if name == strings.ToLower(name) { // a file system that ignores case would accept the name, unlike other machines
			spellings[0], spellings[1] = spellings[1], name
		}
		for _, spelling := range spellings {
			if zone, err := time.LoadLocation(spelling); err == nil {
				return zone, nil
			}
		}
	}
	return nil, errors.New("use an IANA name such as Europe/Berlin or UTC")
}

// capitalizeZone returns name in the case that nearly all zones have. Package time cannot list the zones.
func capitalizeZone(name string) string {
	return zoneWord.ReplaceAllStringFunc(strings.ToLower(name), func(word string) string {
		if len(name) <= len("utc") || word == "utc" || word == "gmt" || word == "us" {
			return strings.ToUpper(word)
		}
		return strings.ToUpper(word[:1]) + word[1:]
	})
}
