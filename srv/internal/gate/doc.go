// Package gate is the one way by which a command of a kv, lock or topic group gets into the log. A service declares
// what the command touches in a [Command], and [Gate.Propose] does the rest.
//
// # Order
//
// A command passes these steps, and keeps what each gives it until it has been applied. Most commands need few of them,
// and without contention none blocks.
//
//  1. Pace. Bulk writes let background work catch up. Nothing is held yet.
//  2. Replacements. A write becomes a step of its replacement, after the readers that came before. A transaction waits
//     for the replacements of what it names. This comes early, because a writer has little time between two steps.
//  3. Quota. The leader asks how much other groups hold. That may take long, so it comes before the queue of rows.
//  4. Locked rows. The command queues behind transactions over several groups.
//  5. Check. The service makes the checks that its state machine cannot make yet. A locked row cannot be read, so this
//     follows step 4.
//  6. Leases. Revocable leases are taken back. Then those on directories, and last those on values, expire. The
//     shortest wait comes last, because it also keeps reads of the whole group from their shortcut.
//  7. Unique values. The service reserves values, asks the other groups about them, and encodes the command.
//
// Commands cannot wait for each other in a cycle. From step 3 on, a command never waits for one of its group that is in
// an earlier step. Step 2 can wait for a writer's next request, but only for a limited time. Step 4 waits for
// transactions that go on only in higher groups. Step 7 waits for other leaders' step 7, where the higher group gives
// way.
//
// # Invariants
//
//   - No command enters the log while a lease covers what it may change, and no such lease is granted until the command
//     has been applied or never can be. The same holds for a reserved value and another group's write of it.
//   - What the steps hold is in the memory of one leader's term, so a command enters the log in that term or never.
//   - The steps end a little before the caller's deadline, so that the caller hears what the command was waiting for.
//     An error from them means that this attempt was not proposed.
//   - A proposal that ends with dc.Unavailable or dc.Interrupted may still be applied. It keeps what steps 6 and 7 gave
//     it until a later command has been applied, since commands are applied in the order of their proposal.
//     [Gate.Run] proposes that command. Steps 2 and 4 only order requests, and are given up at once.
//
// Lock order: Gate.mu, then nothing.
package gate
