# frozen_string_literal: true

# The tasks of the scenarios, for the Ruby example. `scenarios.py` specifies them.

require 'timeout'
require_relative '../../../clients/stdio/worker'

IS_NEW = ENV['SCENARIO_VERSION'] == 'new'

Task = Struct.new(:job, :argument) do
  def record(event) = File.write("#{argument['name']}.events", "#{event}\n", mode: 'a')
  def released? = File.exist?("#{argument['name']}.release")

  def await_release_or_stop
    sleep 0.02 until released? || job.stopped
  end

  def hold
    record 'start'
    await_release_or_stop
    unless released?
      record 'notified'
      argument['obeys'] ? sleep(0.05) : (sleep 0.02 until released?)
    end
    record 'end'
    Process.pid
  end

  def fail
    raise IOError, "no route to #{argument['url']}"
  rescue IOError
    raise 'cannot charge'
  end

  def crash = exit!(70)
  def quotes = '"' * argument['count']
  def nested = job.ask(step: 'outer') { job.ask(sleep: 'nap', timeout: '1s') }
  def added = 'added'
  def misuse = 2.times { job.ask(step: 'twice') { 'x' * argument['bytes'] } }

  def escape
    Timeout.timeout(0.01) { job.ask(step: 'left') { sleep } }
  rescue Timeout::Error, Worker::Failure
    job.ask(sleep: 'needs every step to have ended', timeout: 0)
    raise 'escaped'
  end

  def redo
    job.ask(step: 'store') do
      record 'store'
      job.line['attempt'] > 1 ? 'stored' : raise(Worker::Failure, { error: 'declined', final: true })
    end
  rescue Worker::Failure
    job.ask(step: 'alert') { nil }
    raise Worker::Failure, { error: 'later', retry_after_ms: 100 }
  end

  def ship
    return argument['speed'] if IS_NEW || argument['speed'] == 'standard'

    raise Worker::Failure, { 'error' => 'unknown speed', 'retry_after_ms' => 1000 }
  end

  def steps
    job.ask(cursor: 'starts', save: job.ask(cursor: 'starts').to_i + 1)
    Array.new(argument['count']) do |number|
      job.ask(step: number.to_s) do |step|
        record "run:#{number}:#{job.line['run']}"
        step.tell(log: "in step #{number}")
        sleep argument['pause_ms'] / 1000.0
        await_release_or_stop if argument['hold_at'] == number
        raise 'stopped' if job.stopped

        "#{number}:#{job.line['run']}"
      end
    end
  end
end

worker = Worker.new(*ARGV, *(%w[--task added] if IS_NEW))
exit(worker.work { |job| Task.new(job, JSON.parse(job.payload)).public_send(job.line['meta']['task']) })
