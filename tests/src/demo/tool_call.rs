//! Plays the demo's scene in which the resource cannot check epochs itself. The resource is an MCP
//! tool behind `epoch-gateway`.

use anyhow::{Result, ensure};
use epochctl_drill::launcher::gateway::LocalGateway;

use super::{agent_command, mail_tool, narrate};
use crate::agent::{Agent, EXIT_SUPERSEDED};
use crate::binaries::binary;
use crate::cluster::{Cluster, text};

const SCOPE: &str = "jobs/weekly-mail";

/// Holder A stalls before its tool call, and holder B takes over and sends the mail. A's call never
/// reaches the tool.
pub async fn late_tool_call(cluster: &Cluster) -> Result<()> {
    narrate("-- The late tool call");
    let (server, senders) = mail_tool::server();
    let program = binary("epoch-gateway")?;
    let mut command = LocalGateway::command(&program, &cluster.endpoints(), &cluster.pin()?);
    command.args(["--mcp", "--scope-prefix=jobs/"]);
    let gateway = LocalGateway::start(command, server).await?;
    narrate("epoch-gateway is in front of an MCP server whose tool send_mail knows no epochs");

    let mut a = holder(cluster, &gateway, "agent-a").await?;
    a.pause().await?;
    narrate("agent-a is paused (SIGSTOP) before its tool call; agent-b waits for the scope");
    let mut b = holder(cluster, &gateway, "agent-b").await?;
    b.tell("write").await?;
    b.step("written").await?;
    ensure!(b.exited().await?.success());
    narrate("agent-b called send_mail, and released the scope");

    narrate("agent-a is resumed (SIGCONT) and calls send_mail");
    a.resume()?;
    a.tell("write").await?;
    let refused = a.step("refused").await?;
    ensure!(refused["reason"] == "EPOCH_SUPERSEDED", "{refused}");
    narrate(format!(
        "the result for its model: {}",
        text(&refused, "message")?
    ));
    ensure!(a.exited().await?.code() == Some(EXIT_SUPERSEDED.into()));
    narrate(format!("agent-a exited with code {EXIT_SUPERSEDED}"));
    let senders = senders.lock().await;
    ensure!(*senders == ["agent-b"], "mails were sent by {senders:?}");
    narrate("the tool has sent one mail: agent-b's");
    Ok(())
}

/// Starts an agent, and waits until it holds the scope and is about to call the tool.
async fn holder(cluster: &Cluster, gateway: &LocalGateway, name: &str) -> Result<Agent> {
    let mut command = agent_command(cluster, name, SCOPE)?;
    command.arg("--mcp").arg(gateway.url("/mcp"));
    let mut agent = Agent::run(name, command)?;
    let acquired = agent.step("acquired").await?;
    narrate(format!(
        "{name} holds {SCOPE} at epoch {}",
        acquired["epoch"]
    ));
    agent.step("ready").await?;
    Ok(agent)
}
