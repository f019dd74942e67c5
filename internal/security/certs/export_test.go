package certs

// IssueWithUsages returns a certificate with the given name, hosts and extended key usages.
var IssueWithUsages = issue
