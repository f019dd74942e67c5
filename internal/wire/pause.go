package wire

import "github.com/waybill-mq/waybill/pkg/x/clientwire"

// OpMeshResume ends the pause of a restored mesh. The registry serves it.
var OpMeshResume = change[MeshResumeRequest, MeshResumeReply](clientwire.Prefix+"registry.resume", RoleAdmin, "mesh.resume")

// PausedWarning is among the Ready.Warnings of an instance until it has acted on OpMeshResume.
const PausedWarning = "the mesh was restored from a backup and is paused: stop the original mesh, then run `waybill mesh resume`"

// MeshResumeRequest is the request on OpMeshResume.
type MeshResumeRequest struct {
	// Actor names the operator in the audit log of a mesh without authentication.
	Actor string `json:"actor,omitempty"`
}

// MeshResumeReply is the reply on OpMeshResume. The instances resume within about a second after it.
type MeshResumeReply struct {
	// Changed is false if the mesh was not paused.
	Changed bool `json:"changed" audit:"changed"`
}
