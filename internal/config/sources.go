package config

import "os"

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
// order of precedence.
func Read(path string, flags Document) (*Sources, error) {
	s := &Sources{}
	if path != "" {
		file, err := ReadFile(path, nil)
		if err != nil {
			return nil, err
		}
		s.Seed, s.Warnings = file.Document, file.Warnings
	}
	environment, err := ReadEnv(os.LookupEnv, nil)
	s.Change = environment.Merge(flags)
	return s, err
}

// Overrides holds the configuration keys that have command-line flags. Nil fields are left unchanged.
type Overrides struct {
	ActivationTimeoutMs   *int64
	ObserverGraceMs       *int64
	SubscriberRetentionMs *int64
}

// Document returns the overrides as a partial configuration.
func (o Overrides) Document() Document {
	set, observers := Document{}, map[string]any{}
	if o.ActivationTimeoutMs != nil {
		observers["activation_timeout_ms"] = *o.ActivationTimeoutMs
	}
	if o.ObserverGraceMs != nil {
		observers["observer_grace_ms"] = *o.ObserverGraceMs
	}
	if len(observers) > 0 {
		set["observers"] = observers
	}
	if o.SubscriberRetentionMs != nil {
		set["subscriber_retention_ms"] = *o.SubscriberRetentionMs
	}
	return set
}
