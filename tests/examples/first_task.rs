#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = raftq::Client::from_env()?;
    let worker = raftq::Worker::new(&client).json("add", async |_, (a, b): (i64, i64)| Ok(a + b));
    tokio::spawn(async { worker.run(std::future::pending()).await.expect("the worker failed") });
    let job = client.submit(raftq::Job::json("add", &(2, 3))?).await?;
    println!("2 + 3 = {}", client.wait_json::<i64>(job.id, None).await?);
    Ok(())
}
