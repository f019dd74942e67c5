package clientwire

// RefStableID ends the Ref of a subscription whose ObserverID a user has chosen. Without it, the mesh treats a random UUID
// as a generated id, whose queue expires. It is part of Ref, because a mesh refuses fields that it does not know.
const RefStableID = ":stable"
