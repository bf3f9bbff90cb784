//! Handles the operations of the management.

use super::peers::Question;
use super::{Front, backup, bundle, conflict, event_log, failed, gauges, network, options, performance};
use admin::{ControlError, ManagementHandler, Session};
use types::Feature;

/// The cluster version, or 0 while the daemon has no storage.
async fn version_of_data(front: &Front) -> Result<u32, ControlError> {
    match front.cluster_version().await {
        Err(error) if error.kind == admin::ErrorKind::NotYet => Ok(0),
        version => version,
    }
}

#[env::boxed]
impl ManagementHandler for Front {
    async fn login_state(&self) -> Result<admin::LoginState, ControlError> {
        Ok(admin::LoginState {
            first_login: !self.state.accounts.has_admin(),
            oidc: !self.state.oidc.table.rows.rows().is_empty(),
        })
    }

    async fn login(&self, request: admin::Login) -> Result<Session, ControlError> {
        if request.name.contains(['@', '\\']) && self.state.accounts.find(&request.name).is_none() {
            return self.state.directory_logins.login(self, request).await;
        }
        self.state.logins.login(request).await
    }

    async fn first_login(&self, request: admin::FirstLogin) -> Result<Session, ControlError> {
        self.state.logins.first_login(request).await
    }

    async fn user_set_own_password(&self, request: admin::SetOwnPassword) -> Result<(), ControlError> {
        crate::user_passwords::set_own(self, request).await
    }

    async fn logout(&self) -> Result<(), ControlError> {
        match admin::caller().and_then(|caller| caller.cookie) {
            Some(secret) => {
                self.state.directory_logins.logout(&secret);
                self.state.oidc.logout(&secret);
                self.state.logins.logout(&secret).await
            }
            None => Ok(()),
        }
    }

    async fn session(&self) -> Result<Session, ControlError> {
        admin::caller()
            .map(|caller| Session { cookie: None, ..caller })
            .ok_or_else(|| failed("there is no caller"))
    }

    async fn session_set_password(&self, request: admin::ChangePassword) -> Result<(), ControlError> {
        let caller = admin::caller().filter(|caller| caller.cookie.is_some());
        let caller = caller.ok_or_else(|| conflict("a token has no password; use `plexus admin set`"))?;
        if self
            .state
            .directory_logins
            .session_holder(
                caller.cookie.as_deref().unwrap_or_default(),
                admin::unix_now(),
                &self.state.tenants,
            )
            .is_some()
        {
            return Err(conflict("the password of a directory user is changed in the directory"));
        }
        self.state.logins.change_password(self.state.logins.caller()?.name, request).await
    }

    async fn session_sign_on(&self) -> Result<admin::SignOn, ControlError> {
        let account = self.state.logins.caller().ok();
        Ok(admin::SignOn {
            local: account.is_some(),
            recovery_codes: account.and_then(|it| it.totp).map(|totp| totp.recovery_codes()),
            logout_url: admin::caller().and_then(|caller| self.state.oidc.logout_url(&caller.cookie?)),
        })
    }

    async fn session_totp_key(&self) -> Result<admin::TotpKey, ControlError> {
        Ok(crate::totp::key_report(&self.state.logins.caller()?.name, crate::totp::new_secret()))
    }

    async fn session_totp_enable(&self, request: admin::EnableTotp) -> Result<admin::TotpKey, ControlError> {
        self.state.logins.enable_own_totp(request).await
    }

    async fn session_totp_disable(&self, request: admin::DisableTotp) -> Result<(), ControlError> {
        self.state.logins.disable_own_totp(request).await
    }

    async fn administrator_totp_enable(&self, name: String) -> Result<admin::TotpKey, ControlError> {
        self.state.logins.enable_totp(&name).await
    }

    async fn administrator_totp_disable(&self, name: String) -> Result<(), ControlError> {
        self.state.logins.set_totp(&name, None).await
    }

    async fn oidc_redirect(&self, redirect_uri: String) -> Result<admin::OidcRedirect, ControlError> {
        self.state.oidc.begin(redirect_uri, &self.state.tenants).await
    }

    async fn oidc_login(&self, request: admin::OidcLogin) -> Result<Session, ControlError> {
        self.state.oidc.finish(request, &self.state.tenants).await
    }

    async fn oidc(&self) -> Result<admin::OidcStatus, ControlError> {
        Ok(self.state.oidc.table.status(&self.state.tenants))
    }

    async fn oidc_set(&self, request: admin::OidcProvider) -> Result<(), ControlError> {
        self.state.oidc.table.set(request).await
    }

    async fn oidc_remove(&self) -> Result<(), ControlError> {
        self.state.oidc.table.remove().await
    }

    async fn oidc_role_set(&self, request: admin::SetClaimRole) -> Result<(), ControlError> {
        self.state.oidc.table.set_rule(request, self.state.tenants.clone()).await
    }

    async fn oidc_role_remove(&self, claim: String, value: String) -> Result<(), ControlError> {
        self.state.oidc.table.remove_rule(claim, value).await
    }

    async fn tenants(&self) -> Result<admin::Tenants, ControlError> {
        Ok(admin::Tenants { tenants: self.list_tenants().await? })
    }

    async fn removals(&self) -> Result<admin::Removals, ControlError> {
        Ok(admin::Removals { removals: self.removals_of_present_tenants().await? })
    }

    async fn tenant(&self) -> Result<admin::TenantReport, ControlError> {
        self.describe_tenant(&admin::tenant()?).await
    }

    async fn tenant_create(&self, request: admin::CreateTenant) -> Result<admin::TenantReport, ControlError> {
        self.create_tenant(request).await
    }

    async fn tenant_set(
        &self,
        name: String,
        request: admin::SetTenant,
    ) -> Result<admin::TenantReport, ControlError> {
        self.set_tenant(name, request).await
    }

    async fn tenant_delete(&self, name: String, force: bool, retained: bool) -> Result<(), ControlError> {
        self.delete_tenant(name, force, retained).await
    }

    async fn system(&self) -> Result<admin::SystemReport, ControlError> {
        admin::SystemRequest::Show.send().await
    }

    async fn system_rollback(&self) -> Result<admin::SystemReport, ControlError> {
        let cluster_version = version_of_data(self).await?;
        admin::SystemRequest::Rollback { cluster_version }.send().await
    }

    async fn system_restart(&self, force: bool) -> Result<admin::SystemReport, ControlError> {
        if !force {
            crate::options::check_others_are_up(self).await?;
        }
        let cluster_version = version_of_data(self).await?;
        admin::SystemRequest::Restart { cluster_version }.send().await
    }

    async fn network(&self) -> Result<admin::NetworkReport, ControlError> {
        network::call(network::Request::Show).await
    }

    async fn network_set(&self, request: admin::SetNetwork) -> Result<admin::NetworkReport, ControlError> {
        network::set(self, request).await
    }

    async fn network_confirm(&self) -> Result<admin::NetworkReport, ControlError> {
        network::call(network::Request::Confirm).await
    }

    async fn network_undo(&self) -> Result<admin::NetworkReport, ControlError> {
        network::call(network::Request::Undo).await
    }

    async fn settings(&self) -> Result<admin::SettingsReport, ControlError> {
        Ok(options::report::fresh(&self.state).await)
    }

    async fn settings_change(
        &self,
        request: admin::ChangeSettings,
    ) -> Result<admin::SettingsReport, ControlError> {
        options::change(self, request).await
    }

    async fn settings_confirm(&self) -> Result<admin::SettingsReport, ControlError> {
        options::end_trial(&self.state, true).await
    }

    async fn settings_undo(&self) -> Result<admin::SettingsReport, ControlError> {
        options::end_trial(&self.state, false).await
    }

    async fn settings_restart(&self) -> Result<(), ControlError> {
        options::restart(self).await
    }

    async fn certificate_set(
        &self,
        service: String,
        request: admin::SetCertificate,
    ) -> Result<admin::SettingsReport, ControlError> {
        options::set_certificate(self, &service, request).await
    }

    async fn certificate_remove(&self, service: String) -> Result<admin::SettingsReport, ControlError> {
        options::remove_certificate(self, &service).await
    }

    async fn administrators(&self) -> Result<admin::Administrators, ControlError> {
        let mut administrators = self.state.accounts.list();
        administrators.iter_mut().for_each(|it| it.locked = self.state.logins.is_locked(&it.name));
        Ok(admin::Administrators { administrators })
    }

    async fn administrator_create(
        &self,
        request: admin::CreateAdministrator,
    ) -> Result<admin::Administrator, ControlError> {
        let created = self.state.accounts.create(request, false).await?;
        drop(self.state.logins.keep_first_password());
        self.state.logins.unlock(&created.name);
        Ok(created.report())
    }

    async fn administrator_set(
        &self,
        name: String,
        request: admin::SetAdministrator,
    ) -> Result<(), ControlError> {
        self.state.accounts.set(name.clone(), request).await?;
        self.state.logins.unlock(&name);
        Ok(())
    }

    async fn administrator_delete(&self, name: String) -> Result<(), ControlError> {
        self.state.accounts.delete(name).await
    }

    async fn api_tokens(&self) -> Result<admin::ApiTokens, ControlError> {
        Ok(admin::ApiTokens { tokens: self.state.accounts.tokens() })
    }

    async fn api_token_create(
        &self,
        request: admin::CreateApiToken,
    ) -> Result<admin::ApiToken, ControlError> {
        let accounts = &self.state.accounts;
        let mut creator =
            self.state.logins.caller().ok().map(|it| it.name).or_else(|| accounts.creator_of_caller());
        if creator.is_some() && !Feature::TokenCreators.is_in(self.cluster_version().await?) {
            creator = None;
        }
        accounts.create_token(request, creator).await
    }

    async fn api_token_revoke(&self, name: String) -> Result<(), ControlError> {
        self.state.accounts.revoke_token(name).await
    }

    async fn events(&self, limit: Option<u32>) -> Result<admin::Events, ControlError> {
        let limit = limit.unwrap_or(event_log::LIMIT_DEFAULT).min(event_log::LIMIT_MAX) as usize;
        let (mut all, unreachable) = self.state.ask_others(Question::Events { limit }).await;
        all.push(self.state.events.newest(limit).await?);
        let events = event_log::merge(all, limit).into_iter().map(|entry| entry.event).collect();
        Ok(admin::Events { events, unreachable })
    }

    async fn alerts(&self) -> Result<admin::Alerts, ControlError> {
        Ok(admin::Alerts { alerts: crate::monitor::active(&self.state) })
    }

    async fn alert_silences(&self) -> Result<admin::AlertSilences, ControlError> {
        let kinds = crate::alert_rules::KINDS.iter().map(|kind| (*kind).to_owned()).collect();
        Ok(admin::AlertSilences { silences: self.state.alert_rules.silences(self.state.now()), kinds })
    }

    async fn alert_silence(&self, request: admin::SilenceAlert) -> Result<admin::AlertSilence, ControlError> {
        self.state.alert_rules.silence(request, self.state.now()).await
    }

    async fn alert_unsilence(&self, kind: String, subject: Option<String>) -> Result<(), ControlError> {
        self.state.alert_rules.unsilence(kind, subject, self.state.now()).await
    }

    async fn alert_thresholds(&self) -> Result<admin::AlertThresholds, ControlError> {
        Ok(admin::AlertThresholds { thresholds: self.state.alert_rules.thresholds() })
    }

    async fn alert_threshold_set(
        &self,
        name: String,
        request: admin::SetAlertThreshold,
    ) -> Result<(), ControlError> {
        self.state.alert_rules.set_threshold(name, request.value).await
    }

    async fn alert_sinks(&self) -> Result<admin::AlertSinks, ControlError> {
        Ok(admin::AlertSinks { sinks: self.state.sinks.list() })
    }

    async fn alert_sink_set(&self, request: admin::SetAlertSink) -> Result<(), ControlError> {
        if request.mail.as_ref().is_some_and(|mail| mail.ca_content.is_some()) {
            Feature::MailAuthorities.require(self.cluster_version().await?)?;
        }
        self.state.sinks.update(request.name.clone(), move |_| Ok(request.clone())).await
    }

    async fn alert_sink_change(
        &self,
        name: String,
        request: admin::ChangeAlertSink,
    ) -> Result<(), ControlError> {
        if request.mail.as_ref().is_some_and(|mail| mail.ca_content.is_some()) {
            Feature::MailAuthorities.require(self.cluster_version().await?)?;
        }
        self.state
            .sinks
            .update(name.clone(), move |old| crate::sink_changes::apply(name.clone(), old, request.clone()))
            .await
    }

    async fn alert_sink_remove(&self, name: String) -> Result<(), ControlError> {
        self.state.sinks.remove(name).await
    }

    async fn alert_sink_test(&self, name: String) -> Result<admin::Delivery, ControlError> {
        self.state.sinks.test(&name).await
    }

    async fn performance(&self, seconds: Option<u32>) -> Result<admin::Performance, ControlError> {
        let seconds = seconds.unwrap_or(performance::SECONDS_DEFAULT);
        if seconds > performance::SECONDS_MAX {
            return Ok(crate::load_history::report(&self.state, seconds).await);
        }
        let (others, unreachable) = self.state.ask_others(Question::Performance { seconds }).await;
        Ok(admin::Performance {
            unreachable,
            ..performance::merge(self.state.history.recent(seconds), others)
        })
    }

    async fn growth(&self) -> Result<admin::Growth, ControlError> {
        crate::growth::report(self).await
    }

    async fn busiest(&self, seconds: Option<u32>) -> Result<admin::BusiestReport, ControlError> {
        crate::busiest::report(self, seconds).await
    }

    async fn shared_devices(&self) -> Result<admin::SharedDevices, ControlError> {
        crate::shared_devices::report(self).await
    }

    async fn metrics(&self) -> Result<admin::Download, ControlError> {
        let content_type = "text/plain; version=0.0.4; charset=utf-8".to_owned();
        Ok(admin::Download { file_name: None, content_type, content: gauges::render(self).await })
    }

    async fn backup(&self) -> Result<admin::Backup, ControlError> {
        backup::create(self).await
    }

    async fn restore(&self, backup: admin::Backup) -> Result<admin::Restored, ControlError> {
        backup::restore(self, backup).await
    }

    async fn support_bundle(&self) -> Result<admin::Download, ControlError> {
        bundle::create(self).await
    }
}
