//! Types commands into a container's shell, as the slides do after `docker run -it`.

use testkit::Error;

use crate::player::{Player, no_packet_loss};
use crate::terminal::Terminal;

/// The shell of a running container.
pub(super) struct Shell {
    /// The name in the transcript's prompt, which tells this shell from the host's.
    name: &'static str,
    terminal: Terminal,
}

impl Shell {
    /// Types the command `line`, which starts a shell in a container. Fails unless its prompt appears.
    pub(super) fn open(player: &mut Player<'_>, name: &'static str, line: &str) -> Result<Self, Error> {
        let mut terminal = player.start_on_terminal(line)?;
        let screen = terminal.read_until_prompt()?;
        // The shell's greeting is the same every time, but anything before it is a warning from Docker.
        let (warnings, _greeting) = screen.split_once("BusyBox v").unwrap_or((&screen, ""));
        for warning in warnings.trim().lines() {
            player.print(warning);
        }
        Ok(Self { name, terminal })
    }

    /// Runs a command in the container, and prints it with its output.
    pub(super) fn run(&mut self, player: &mut Player<'_>, line: &str) -> Result<String, Error> {
        player.print(format!("{}$ {line}", self.name));
        let output = self.terminal.run(line)?;
        for line in output.lines() {
            player.print(line);
        }
        Ok(output)
    }

    /// Runs a command and checks that it prints all `patterns`.
    pub(super) fn expect_output(
        &mut self,
        player: &mut Player<'_>,
        line: &str,
        description: &str,
        patterns: &[&str],
    ) -> Result<String, Error> {
        let output = self.run(player, line)?;
        player.expect(description, patterns.iter().all(|pattern| output.contains(pattern)));
        Ok(output)
    }

    /// Pings `address` twice, and checks that no packets are lost.
    pub(super) fn expect_ping(
        &mut self,
        player: &mut Player<'_>,
        address: &str,
        description: &str,
    ) -> Result<(), Error> {
        let output = self.run(player, &format!("ping -A -c 2 {address}"))?;
        player.expect(description, no_packet_loss(&output));
        Ok(())
    }

    /// Leaves the shell, which removes a container that was started with `--rm`.
    pub(super) fn exit(mut self, player: &mut Player<'_>) -> Result<(), Error> {
        player.print(format!("{}$ exit", self.name));
        self.terminal.type_line("exit")?;
        let output = self.terminal.wait()?;
        player.expect("the shell ends without an error", output.success());
        Ok(())
    }
}
