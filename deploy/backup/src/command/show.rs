//! `keelson backup` alone: the automatic backups, as they are at their locations now.

use keelson_machine::cluster::Layout;
use keelson_membership::incarnation;
use keelson_terminal::{Error, Result, output};

use super::{NONE, next};
use crate::catalog::Catalog;
use crate::retention::{self, Name, Periods};
use crate::schedule::record::View;
use crate::schedule::writer::{self, Access};
use crate::schedule::{self, OVERDUE, Schedule};
use crate::{claims, local, report};

/// Fails if backups have stopped coming or are gone, so that monitoring can call it.
pub async fn show(layout: &Layout) -> Result<()> {
    let settings = local::Settings::load(layout)?;
    let view = View::current(layout)
        .await
        .unwrap_or_else(|_| View::cached(layout));
    if settings.enabled || view.record.schedules.is_empty() {
        output::lines(local::describe(layout, &settings)?)?;
    }
    let mut problems = schedules(layout, &view).await?;
    match claims::table(layout).await {
        Ok(table) if table.is_empty() => {}
        Ok(table) => output::lines([String::new()].into_iter().chain(table))?,
        Err(error) => output::warn(format_args!(
            "Warning: the claims' backups are not shown: {error}"
        )),
    }
    problems.extend(report::problems_with(layout, &view.record.schedules));
    match problems.is_empty() {
        true => Ok(()),
        false => Err(Error::new("the backups are not in order").listing(problems)),
    }
}

/// Prints each schedule with its backups, and returns what it finds wrong at their locations.
pub async fn schedules(layout: &Layout, view: &View) -> Result<Vec<String>> {
    if view.record.schedules.is_empty() {
        output::lines([NONE])?;
    }
    let mut problems = Vec::new();
    for schedule in &view.record.schedules {
        output::lines(
            (view.record.schedules.len() > 1).then(|| format!("Schedule {}:", schedule.name)),
        )?;
        output::lines([heading(schedule)])?;
        let found = inspect(layout, schedule, view).await;
        problems.extend(found.unwrap_or_else(|error| vec![error.to_string()]));
    }
    Ok(problems)
}

fn heading(
    Schedule {
        shelf,
        every,
        keep,
        periods,
        volumes,
        passphrase,
        state,
        ..
    }: &Schedule,
) -> String {
    let Periods {
        days,
        weeks,
        months,
    } = periods;
    let volumes = if volumes.is_some() {
        "with volumes"
    } else {
        "without volumes"
    };
    let encryption = if passphrase.is_some() {
        "encrypted"
    } else {
        "unencrypted"
    };
    let older = (*periods != Periods::default())
        .then(|| format!(", and those of {days} days, {weeks} weeks and {months} months"));
    let (older, server) = (older.unwrap_or_default(), &state.server);
    format!(
        "Every {every:#} {volumes} to {shelf}, {encryption} and taken by {server}, where the last {keep} stay{older}:"
    )
}

async fn inspect(layout: &Layout, schedule: &Schedule, view: &View) -> Result<Vec<String>> {
    let (state, mut problems) = (&schedule.state, Vec::new());
    let access = writer::access(layout, schedule, view).await?;
    let lateness =
        schedule::time_since(state.last_good).saturating_sub(schedule.every.unsigned_abs());
    match access {
        Access::Wait(until) => output::lines([format!(
            "The cluster was restored. Backups resume at {until:.0}, unless its original still writes there. To resume now: keelson backup --now"
        )])?,
        Access::Rival(time) => problems.push(writer::has_rival(schedule, time).to_string()),
        _ if state.last_good.is_some() && lateness > OVERDUE + schedule.time_to_copy() => {
            problems.push(
                "the next backup is overdue; `keelson backup --now` takes it, or says why not"
                    .to_owned(),
            );
        }
        _ => {}
    }
    if access == Access::Elsewhere {
        if next::is_directory_lost(layout, schedule, view).await {
            return Err(writer::directory_is_lost(schedule));
        }
        let last = state.last_good.map_or("none is whole".to_owned(), |time| {
            format!("the last was taken {}", local::age(time))
        });
        output::lines([format!("They are on {}, and {last}.", state.server)])?;
        return Ok(problems);
    }
    let names = schedule.taken().await?;
    output::lines(&names)?;
    exceptions(layout, schedule, &names)?
        .iter()
        .for_each(output::warn);
    if let Some(time) = state.last_good.filter(|_| state.store == view.store) {
        // A backup that somebody has renamed in order to keep it is still there.
        let stamp = Name::stamp(time);
        if !schedule
            .shelf
            .names(&schedule.beginning())
            .await?
            .iter()
            .any(|name| name.contains(&stamp))
        {
            let shelf = &schedule.shelf;
            problems.push(format!(
                "the backup of {time:.0} is gone from {shelf}; `keelson backup --now` takes another"
            ));
        }
    }
    problems.extend(claims::look_again(layout, &schedule.shelf).await?);
    Ok(problems)
}

/// Says which of these backups stay beyond the rules, and why.
fn exceptions(layout: &Layout, schedule: &Schedule, names: &[String]) -> Result<Vec<String>> {
    let (catalog, cluster) = (
        Catalog::load(layout, &schedule.shelf, &schedule.name),
        incarnation::cluster_id(layout)?,
    );
    let plan = retention::plan(
        &catalog.backups(names),
        &cluster,
        schedule.keep,
        schedule.periods,
    );
    let line = |name: &String| {
        let reason = match (catalog.summary(name), plan.held.get(name)) {
            (None, _) if catalog.is_unreadable(name) => "this schedule cannot open it".to_owned(),
            (Some(summary), _) if summary.cluster != cluster => {
                "it is of another cluster".to_owned()
            }
            (_, Some(claims)) => format!("no later backup has its data of {}", claims.join(", ")),
            _ => format!(
                "it is the last before {} lost most of its data",
                plan.before_losses.get(name)?.join(", ")
            ),
        };
        Some(format!("{name} does not expire: {reason}."))
    };
    Ok(names.iter().filter_map(line).collect())
}
