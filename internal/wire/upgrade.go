package wire

// UpgradeStatus describes the progress of an upgrade. A format level is a number that describes
// everything that the services store or exchange.
type UpgradeStatus struct {
	// Level is the mesh's format level.
	Level int `json:"level"`
	// TargetLevel is the highest level that any instance supports, and at least Level.
	TargetLevel int               `json:"target_level"`
	Instances   []UpgradeInstance `json:"instances"`
	// Pending lists the features that need a level above Level, as the newest instance knows them.
	Pending []UpgradeFeature `json:"pending"`
	// Blockers has one line for each instance that prevents raising the level to TargetLevel.
	Blockers []string `json:"blockers"`
	// Next describes the operator's next step.
	Next string `json:"next"`
}

// UpgradeInstance is a service instance or, with the service "nats", a NATS server that Waybill runs.
type UpgradeInstance struct {
	Service  string `json:"service"`
	Instance string `json:"instance"`
	// Unresponsive is true if the instance holds a lease or is a cluster node, but did not reply. Its
	// version and levels are then unknown.
	Unresponsive bool   `json:"unresponsive,omitempty"`
	Version      string `json:"version,omitempty"`
	// Level is the format level at which the instance writes.
	Level int `json:"level,omitempty"`
	// OldestLevel and NewestLevel are the lowest and highest mesh level that the instance supports.
	OldestLevel int `json:"oldest_level,omitempty"`
	NewestLevel int `json:"newest_level,omitempty"`
}

// UpgradeFeature is a feature that can be used once the mesh has the format level Level.
type UpgradeFeature struct {
	Name    string `json:"name"`
	Level   int    `json:"level"`
	Summary string `json:"summary"`
}

// FinalizeRequest is the request on OpUpgradeFinalize.
type FinalizeRequest struct {
	// Actor names the operator in the audit log of a mesh without authentication.
	Actor string `json:"actor,omitempty"`
}

// FinalizeReply gives the mesh's format level before and after the request. They are equal if there
// was nothing to finalize.
type FinalizeReply struct {
	PreviousLevel int `json:"previous_level" audit:"previous_level"`
	Level         int `json:"level" audit:"level"`
}
