auth: {users_file: users.json}
observers: {activation_timeout_ms: 12345}
dead_letters: {max_bytes: 1000000000}
