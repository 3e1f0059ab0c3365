// Package alerting keeps the rule files and the receivers of a cluster, evaluates the rules, and sends notifications.
// docs/design/alerts.md has the design.
//
// The configuration is one file in /dc/data. The candidates, which are the nodes that hold the meta group, have a copy
// of it on their disks. One of them is the evaluator: it runs the rules, looks at the built-in alerts, and tells the
// receivers. It sends its state to the others, and the first of them that still runs takes over when it falls silent.
// None of that uses Raft.
//
// Lock order: Service.changing, then Service.mu. Only the first is held across calls.
package alerting
