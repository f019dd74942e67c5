package protocol

// LocalUser stands for a client that names no user: any client of a mesh without authentication,
// or a service of a secured mesh.
const LocalUser = "local"
