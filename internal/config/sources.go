package config

import (
	"encoding/json"
	"os"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Sources holds the configuration that a process was started with.
type Sources struct {
	// Seed comes from the file and applies only to a mesh that has no configuration yet. It is nil
	// if there is no file.
	Seed Document
	// Change comes from the environment and the flags. It is applied at every start.
	Change   Document
	Warnings []string
}

// Read reads the file at path (unless path is empty), the environment and the flags, in increasing
// order of precedence. The process's own extraKeys are set in the same order.
func Read(path string, extraKeys []Key, flags Document) (*Sources, error) {
	s := &Sources{}
	if path != "" {
		file, err := ReadFile(path, extraKeys)
		if err != nil {
			return nil, err
		}
		s.Seed, s.Warnings = file.Document, file.Warnings
	}
	environment, err := ReadEnv(os.LookupEnv, extraKeys)
	s.Change = environment.Merge(flags)
	return s, err
}

// SettingsDocument converts a settings change to a Document.
func SettingsDocument(change protocol.SettingsChange) Document {
	data, err := json.Marshal(change)
	if err != nil { // SettingsChange is always encodable
		panic(err)
	}
	set, err := ParseDocument(data)
	if err != nil {
		panic(err)
	}
	return set
}
