//! `POST /checkout`, with just enough HTTP for curl. A real application would use a framework.

use std::time::Duration;

use raftq::{Client, ResultError};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::Error;
use super::tasks::{Order, TOTAL, checkout};

const REQUEST_BYTES_MAX: u64 = 16 << 10;

async fn post_checkout(client: &Client, order: Order) -> Result<(u16, Value), Error> {
    let invoice = checkout(client, &order).await?;
    match TOTAL.wait(client, invoice.id, Some(Duration::from_secs(20))).await {
        Ok(invoice) => Ok((200, json!(invoice))),
        Err(ResultError::Unfinished(job)) => Ok((202, json!({ "job": job.id.to_string() }))),
        Err(ResultError::Failed(job)) => Ok((402, json!({ "error": job.error }))),
        Err(error) => Err(error.into()),
    }
}

pub(super) async fn serve(client: &Client, address: &str) -> Result<(), Error> {
    let listener = TcpListener::bind(address).await?;
    loop {
        let (socket, _) = listener.accept().await?;
        tokio::spawn(respond(client.clone(), socket));
    }
}

async fn respond(client: Client, mut socket: TcpStream) -> std::io::Result<()> {
    let error = |status, error: Error| (status, json!({ "error": error.to_string() }));
    let (status, body) = match read_order(&mut socket).await {
        Ok(order) => post_checkout(&client, order).await.unwrap_or_else(|why| error(500, why)),
        Err(why) => error(400, why),
    };
    let body = format!("{body}\n");
    let head = format!("Content-Type: application/json\r\nContent-Length: {}", body.len());
    socket.write_all(format!("HTTP/1.0 {status} \r\n{head}\r\n\r\n{body}").as_bytes()).await
}

async fn read_order(socket: &mut TcpStream) -> Result<Order, Error> {
    let mut lines = BufReader::new(socket.take(REQUEST_BYTES_MAX)).lines();
    if !lines.next_line().await?.is_some_and(|line| line.starts_with("POST /checkout ")) {
        return Err("expected POST /checkout".into());
    }
    let mut length = 0;
    while let Some(line) = lines.next_line().await?.filter(|line| !line.is_empty()) {
        if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse()?;
        }
    }
    let mut body = Vec::new();
    lines.into_inner().take(length).read_to_end(&mut body).await?;
    Ok(serde_json::from_slice(&body)?)
}
