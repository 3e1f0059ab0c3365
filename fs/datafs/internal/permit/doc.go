// Package permit checks the policy for what a node answers from memory (docs/design/auth.md). The leaders judge all
// else, and the kernel checks the modes. It keeps no state.
package permit
